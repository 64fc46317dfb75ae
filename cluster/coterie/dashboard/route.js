// The address of a page, such as `#/locks?search=orders`. It contains all filters, so it can be shared.

/** @import { Params, Reader } from "./api.js" */
import { pathOf } from "./api.js";

/** @typedef {Record<string, string | undefined>} Query */
/** @typedef {(reader: Reader, query: Query) => Promise<import("preact").ComponentChildren>} Page */

/** Return the name of the current page, and its query. */
export function current() {
  const [name, search] = location.hash.slice(2).split("?");
  return {
    name: name || "overview",
    query: /** @type {Query} */ (Object.fromEntries(new URLSearchParams(search))),
  };
}

/**
 * @param {string} name
 * @param {Params} params
 */
export const href = (name, params = {}) => `#${pathOf(`/${name}`, params)}`;

/**
 * Return the current address with other parameters, at the start of its list.
 * @param {Params} params
 */
export function changed(params) {
  const { name, query } = current();
  return href(name, { ...query, after: null, ...params });
}
