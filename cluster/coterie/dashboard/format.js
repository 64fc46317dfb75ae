// Numbers, times and payloads as text.

export const NONE = "–";

const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "long" });
const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "long" });
export const ZONE = TIME.resolvedOptions().timeZone;
const UNITS = Object.entries({ d: 86_400_000, h: 3_600_000, m: 60_000, s: 1_000, ms: 1 });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];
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
 * Return a measured length of time in its two largest units: `3h 12m`.
 * @param {number | null | undefined} ms
 */
export function duration(ms) {
  if (ms == null || ms < 1_000) return exact(ms && Math.max(0, Math.round(ms)));
  const first = UNITS.findIndex(([, size]) => ms >= size);
  return exact(ms - (ms % Math.max(1_000, UNITS[first + 1][1])));
}

/**
 * Return a length of time without rounding, for a setting: `1d 30m`.
 * @param {number | null | undefined} ms
 */
export function exact(ms) {
  if (ms == null) return NONE;
  const parts = UNITS.flatMap(([unit, size], at) => {
    const value = Math.floor((ms % (UNITS[at - 1]?.[1] ?? Infinity)) / size);
    return value ? `${value}${unit}` : [];
  });
  return parts.join(" ") || "0ms";
}

/**
 * Return a local time with its zone, and with its date unless that is today.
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
  return `${Number((value / 1_024 ** power).toFixed(1))} ${BYTE_UNITS[power]}`;
}

/**
 * Return a size without rounding, for a setting.
 * @param {number} value
 */
export function exactBytes(value) {
  const power = BYTE_UNITS.findLastIndex((_, at) => value % 1_024 ** at === 0);
  return `${number(value / 1_024 ** power)} ${BYTE_UNITS[power]}`;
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
