// Requests to the node that served this page. The types in `Api` come from its OpenAPI document.

/** @typedef {Record<string, string | number | boolean | null | undefined>} Params */

export const PAGE_SIZE = 50;
const SEARCH_REQUESTS_MAX = 40;
const READ_TIMEOUT_MS = 10_000;
const TOKEN_KEY = `coterie-token ${location.pathname}`;

/** A failed request. `status` is 0 if the node did not respond. */
export class Problem extends Error {
  /**
   * @param {number} status
   * @param {string} detail
   * @param {boolean} isDefinite The request certainly had no effect.
   * @param {Record<string, unknown>} members The other members of the problem document.
   */
  constructor(status, detail, isDefinite = true, members = {}) {
    super(detail);
    this.status = status;
    this.isDefinite = isDefinite;
    this.members = members;
  }
}

/** The errors whose remedy, such as "open a new one", is for the program that holds or uses the object. */
const FOR_PROGRAMS = /_not_found$|^(session_expired|not_reserved|job_reserved)$/;

/**
 * Return the message of a problem document, without any advice for programs.
 * @param {{detail: string, code?: string}} problem
 */
export function forPeople({ detail, code = "" }) {
  if (code === "stale_token") return "this grant has ended, and another one has begun; nothing was revoked";
  // In `for: "1 hour" is not a duration` or `id: invalid job id`, the field is not the label that the user sees.
  if (code === "bad_request") return detail.replace(/^[\w.]+: (?=["i])/, "");
  // A name can contain a semicolon too, and stands between quotes.
  return FOR_PROGRAMS.test(code) ? detail.replace(/; [^"]*$/, "") : detail;
}

/** The access token. The browser keeps it until the tab is closed. */
export const token = {
  get: () => sessionStorage.getItem(TOKEN_KEY),
  set: (/** @type {string} */ value) => sessionStorage.setItem(TOKEN_KEY, value),
  clear: () => sessionStorage.removeItem(TOKEN_KEY),
};

/**
 * Return a path with its names in braces filled in. The other parameters are the query.
 * @param {string} template
 * @param {Params} params
 */
export function pathOf(template, params) {
  const query = new URLSearchParams();
  let path = template;
  for (const [key, value] of Object.entries(params)) {
    if (!template.includes(`{${key}}`)) {
      if (value != null) query.set(key, String(value));
    } else if (value === "." || value === "..") {
      // Browsers resolve these segments, even if they are encoded, and would request another object.
      throw new Problem(400, `a browser cannot request the name "${value}"; use the command line`);
    } else {
      path = path.replace(`{${key}}`, encodeURIComponent(value ?? ""));
    }
  }
  return query.size ? `${path}?${query}` : path;
}

/**
 * Send a request, and return its response if it was successful.
 * @param {string} path
 * @param {RequestInit} init
 * @throws {Problem}
 */
export async function request(path, init = {}) {
  const headers = new Headers(init.headers);
  if (token.get()) headers.set("Authorization", `Bearer ${token.get()}`);
  const response = await fetch(`.${path}`, { ...init, headers }).catch(() => {
    throw new Problem(0, "this node does not respond", false);
  });
  if (response.ok) return response;
  // The error page of a proxy is not a problem document.
  const { detail, definite, ...members } = await response.json().catch(() => ({}));
  if (detail) throw new Problem(response.status, forPeople({ detail, ...members }), definite, members);
  throw new Problem(0, `a proxy responded with HTTP status ${response.status} instead of this node`, false);
}

/**
 * Not yet in the types of TypeScript, nor in older browsers.
 * @type {((text: string) => unknown) | undefined}
 */
const rawJSON = Reflect.get(JSON, "rawJSON");

/**
 * Keep the numbers of a payload as they are written; JavaScript would round a 64-bit id.
 * @param {string} _key
 * @param {unknown} value
 * @param {{source: string}} [context]
 */
export function exactNumbers(_key, value, context) {
  const differs = typeof value === "number" && context && String(value) !== context.source;
  return differs && rawJSON ? rawJSON(context.source) : value;
}

/** The reads of one update. They use the state of this node, so they work without a leader. */
export class Reader {
  /** Log position of the oldest response. */
  index = Infinity;
  /** False if the node cannot serve. Its state, and the ages in it, are then from an earlier time. */
  isCurrent = true;

  /** @param {AbortSignal} signal */
  constructor(signal) {
    this.signal = signal;
  }

  /** Return the signal for one request. */
  timeLimit() {
    return AbortSignal.any([this.signal, AbortSignal.timeout(READ_TIMEOUT_MS)]);
  }

  /**
   * @template {keyof Api.Reads} P
   * @param {P} template
   * @param {Params} params
   * @returns {Promise<Api.Reads[P]>}
   */
  async get(template, params = {}) {
    const signal = this.timeLimit();
    const response = await request(pathOf(template, { ...params, consistency: "stale" }), { signal });
    this.index = Math.min(this.index, Number(response.headers.get("Coterie-Index")));
    // These have fractions of their own, and no payloads.
    const hasFractions = template === "/v1/cluster" || template === "/v1/trends";
    return JSON.parse(await response.text(), hasFractions ? undefined : exactNumbers);
  }

  /**
   * Return one screen of a list. The node limits the work of a search, so this can take several requests.
   * `last` is the last response. A prefix that the user may not read gives an empty list, and no response.
   * @template {keyof Api.Reads} P
   * @template T
   * @param {P} template
   * @param {Params} params
   * @param {(page: Api.Reads[P]) => T[]} rowsOf
   */
  async list(template, params, rowsOf) {
    /** @type {T[]} */
    const rows = [];
    let after = params.after;
    let last;
    for (let count = 0; count < SEARCH_REQUESTS_MAX; count++) {
      try {
        last = await this.get(template, { ...params, after, limit: PAGE_SIZE - rows.length });
      } catch (error) {
        if (params.prefix && error instanceof Problem && error.status === 403) return { rows };
        throw error;
      }
      rows.push(...rowsOf(last));
      after = /** @type {{next?: string}} */ (last).next;
      if (!after || rows.length >= (params.search || params.state ? PAGE_SIZE : 1)) break;
    }
    return { rows, next: after, last };
  }
}
