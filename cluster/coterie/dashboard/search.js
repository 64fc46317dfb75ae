// One screen of the jobs of a tube.
//
// A request examines about 1,000 jobs. A search that needs more runs once, in the background. The updates of the
// page then read only the jobs that it has found, so an open tab does not keep the node busy.

import { Problem, Reader } from "./api.js";

/** @import { Selector } from "./selector.js" */

const JOBS = "/v1/tubes/{tube}/jobs";
const ROWS_MAX = 20;

/** @type {Search | null} */
let search = null;

/** Stop the search. The next update starts a new one. */
export function forgetSearch() {
  search?.controller.abort();
  search = null;
}

addEventListener("hashchange", forgetSearch);

/**
 * Return the selected jobs that are known so far, and their search if one request was not enough.
 * @param {Reader} reader
 * @param {Selector} selector That of the current address.
 * @param {string} [after]
 * @returns {Promise<Api.JobPage & {search?: Search}>}
 */
export async function findJobs(reader, selector, after) {
  if (!search) {
    const page = await reader.get(JOBS, { ...selector, after, limit: ROWS_MAX });
    const isSearch = (selector.name ?? selector.error ?? selector.search) != null;
    if (!isSearch || isComplete(page.jobs.length, page.next)) return page;
    reader.signal.throwIfAborted();
    search = new Search(selector, page);
  }
  return search.read(reader);
}

/**
 * @param {number} rows
 * @param {Api.JobPage["next"]} next
 */
const isComplete = (rows, next) => !next || rows >= ROWS_MAX;

export class Search {
  controller = new AbortController();
  startedAt = Date.now();
  isRunning = true;
  /** @type {Error | null} */
  error = null;

  /**
   * @param {Selector} selector
   * @param {Api.JobPage} first
   */
  constructor(selector, first) {
    this.selector = selector;
    this.ids = new Set(first.jobs.map(({ job }) => job));
    this.next = first.next;
    this.#run();
  }

  async #run() {
    const reader = new Reader(this.controller.signal);
    try {
      while (!isComplete(this.ids.size, this.next)) {
        const limit = ROWS_MAX - this.ids.size;
        const { jobs, next } = await reader.get(JOBS, { ...this.selector, after: this.next, limit });
        jobs.forEach(({ job }) => this.ids.add(job));
        this.next = next;
      }
    } catch (error) {
      this.error = /** @type {Error} */ (error);
    }
    this.isRunning = false;
    if (!reader.signal.aborted) dispatchEvent(new Event("refresh"));
  }

  /**
   * Return those of the found jobs that still match.
   * @param {Reader} reader
   */
  async read(reader) {
    // With ids, the default would include finished jobs.
    const { state = "failed,retrying,reserved,ready,delayed" } = this.selector;
    while (this.ids.size) {
      try {
        const { jobs, next } = await reader.get(JOBS, {
          ...this.selector,
          state,
          id: [...this.ids].join(","),
        });
        return { jobs, next: next ?? this.next, search: this };
      } catch (error) {
        const wasDeleted = error instanceof Problem && this.ids.delete(Number(error.members.job));
        if (!wasDeleted) throw error;
      }
    }
    return { jobs: [], next: this.next, search: this };
  }
}
