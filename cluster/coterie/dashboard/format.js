// Numbers, times and payloads as text.

export const NONE = "–";

const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
const UTF_8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** Characters that are invisible or reorder the text, except tabs and line breaks. */
const CONTROLS = /(?![\t\n]|\r\n)[\p{Control}\p{Bidi_Control}]/gu;

/** @param {number} value */
export const number = (value) => value.toLocaleString("en");

/**
 * Return a number with its noun: `2 locks`.
 * @param {number} value
 * @param {string} noun
 */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

/**
 * Return a length of time in its two largest units: `3h 12m`.
 * @param {number | null | undefined} ms
 */
export function duration(ms) {
  if (ms == null) return NONE;
  if (ms < 1_000) return `${Math.max(0, Math.round(ms))}ms`;
  const s = ms / 1_000;
  const values = [s / 86_400, (s / 3_600) % 24, (s / 60) % 60, s % 60].map(Math.floor);
  const first = values.findIndex(Boolean);
  return [first, first + 1]
    .filter((at) => values[at])
    .map((at) => `${values[at]}${"dhms"[at]}`)
    .join(" ");
}

/**
 * Return a local time, with its date unless that is today.
 * @param {number} ms Since 1970.
 */
export function time(ms) {
  return (new Date(ms).toDateString() === new Date().toDateString() ? TIME : DATE).format(ms);
}

/**
 * Return the distance from now: `5m ago`.
 * @param {number} ms Since 1970.
 */
export function relative(ms) {
  const ahead = ms - Date.now();
  if (Math.abs(ahead) < 1_000) return "now";
  return ahead > 0 ? `in ${duration(ahead)}` : `${duration(-ahead)} ago`;
}

/** @param {number | null | undefined} value */
export function bytes(value) {
  if (value == null) return NONE;
  const power = Math.min(4, Math.floor(Math.log2(value || 1) / 10));
  return `${Number((value / 1_024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} share */
export const percent = (share) => `${Math.round(share * 100)}%`;

/**
 * Return text and valid UTF-8 as text, and other values as JSON. Control characters are escaped.
 * @param {unknown} value
 * @param {number} [indent]
 */
export function payload(value, indent) {
  const text = typeof value === "string" ? value : (decoded(value) ?? JSON.stringify(value, null, indent));
  return text.replace(CONTROLS, (found) => `\\u${found.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

/**
 * Return the text in `{"base64": "…"}`, or null if the value is anything else or not UTF-8.
 * @param {unknown} value
 */
function decoded(value) {
  const { base64, ...others } = Object(value);
  if (typeof base64 !== "string" || Object.keys(others).length) return null;
  try {
    return UTF_8.decode(Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0)));
  } catch {
    return null;
  }
}

/**
 * @param {string} text
 * @param {number} length
 */
export const shorten = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);

/**
 * Return a message of the API as a sentence.
 * @param {string} text
 */
export const sentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;
