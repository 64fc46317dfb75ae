// The selector of jobs. The list, Retry and Purge send the same one, so they mean the same jobs.

import { button } from "./actions.js";
import { Problem } from "./api.js";
import { count, number, sentence } from "./format.js";
import { forgetSearch } from "./search.js";
import { html } from "./ui.js";

/** @import { Reader } from "./api.js" */

/**
 * The parameters of the API. An empty `name` or `error` selects the jobs without one.
 * @typedef {{tube: string} & Partial<Record<"state" | "name" | "error" | "search" | "key" | "id", string>>} Selector
 */

export const RETRIED_STATES = ["failed", "retrying", "suspect", "delayed"];
export const FAILURE_STATES = "failed,retrying";

// The two forms of a result id of Django; see client/rpc/result_ids.py.
const KEYED_ID = /^\s*(.+):([0-9a-f]{32})\s*$/;
const SIGNED_ID = /^\s*\d+-[0-9a-f]{32}\s*$/;

/**
 * Return the id in `123`, in `#123`, or in the result id of a scheduled task.
 * @param {string} text
 */
const jobId = (text) => (SIGNED_ID.test(text) ? text.split("-")[0] : text).trim().replace(/^#/, "");

/** Return the tube and the key in a result id, or null. */
function keyedJob(text = "") {
  const found = KEYED_ID.exec(text);
  return found && { tube: found[1].replaceAll("~", "/"), key: found[2] };
}

/**
 * Return the id of the job that a job id or a result id names.
 * @param {Reader} reader
 * @param {string} text
 */
export async function findJobId(reader, text) {
  const keyed = keyedJob(text);
  if (!keyed) return jobId(text);
  const { jobs } = await reader.get("/v1/tubes/{tube}/jobs", keyed);
  if (!jobs.length) throw new Problem(404, `tube "${keyed.tube}" has no job with key "${keyed.key}"`);
  return String(jobs[0].job);
}

/**
 * Return the selector in the address of a tube, in which `name` is that of the tube.
 * @param {import("./route.js").Query} query
 * @returns {Selector}
 */
export function selectorOf({ name: tube = "", state, named: name, error, search, key, id }) {
  const keyed = keyedJob(id || search);
  const isOwn = keyed?.tube === tube;
  if (!id && search && (isOwn || SIGNED_ID.test(search))) [id, search] = [search, undefined];
  if (isOwn && !key) [key, id] = [keyed.key, undefined];
  return { tube, state, name, error, search, key, id: id?.split(",").map(jobId).join(",") };
}

/**
 * Return the conditions other than the state, as text; empty if there are none.
 * @param {Selector} selector
 */
export const conditionsOf = ({ name, error, search, key, id }) =>
  [
    name != null && (name ? `named “${name}”` : "without a name"),
    error != null && (error ? `with the error “${error}”` : "given up without an error"),
    search && `containing “${search}”`,
    key && `with the key “${key}”`,
    id && `with the id ${id}`,
  ]
    .filter(Boolean)
    .join(", ");

/**
 * Return a selector as text: `failed jobs named “resize”`.
 * @param {Selector} selector
 */
export function describe(selector) {
  const states = selector.state?.replaceAll(",", " or ") ?? (selector.id || selector.key ? "" : "unfinished");
  return `${states} jobs ${conditionsOf(selector)}`.trim();
}

/**
 * Return the button that retries the selected jobs, or null if their state does not allow that.
 * @param {Selector} selector
 */
export function retryAll(selector, label = "Retry all") {
  // A delayed job can be a reminder for next month, so the user has to name its state or its id.
  const listed =
    selector.state?.split(",") ?? RETRIED_STATES.filter((one) => selector.id || one !== "delayed");
  const state = listed.filter((one) => RETRIED_STATES.includes(one)).join(",");
  return state ? changeAll("retry", { ...selector, state }, label) : null;
}

/** @param {Selector} selector */
export const purgeAll = (selector) => changeAll("purge", selector, "Purge");

const CHANGES = {
  retry: { title: "Retry", done: "retried", right: "use", effect: "They become ready now." },
  purge: {
    title: "Purge",
    done: "purged",
    right: "admin",
    effect:
      "They are deleted, a worker loses its reserved job, and the flow of a part is cancelled. This cannot be undone.",
  },
};

/**
 * Return a button that lists the selected jobs, asks with their number, and changes only these.
 * @param {keyof typeof CHANGES} verb
 * @param {Selector} selector
 * @param {string} label
 */
function changeAll(verb, selector, label) {
  const { title, done, right, effect } = CHANGES[verb];
  const { tube } = selector;
  /** @type {Api.JobSelection[]} */
  let selections = [];
  return button({
    label,
    question: `${title} the ${describe(selector)} in “${tube}”?`,
    async effect(reader) {
      selections = await listIds(reader, selector);
      if (!selections.length) throw new Problem(404, "there are no such jobs");
      const byState = Map.groupBy(selections, (one) => one.state);
      const numbers = [...byState].map(([state, some]) => `${number(sizeOf(some))} ${state}`).join(", ");
      return html`<p><strong>${count(sizeOf(selections), "job")}:</strong> ${numbers}.</p><p>${effect}</p>`;
    },
    needs: [`${right} jobs/${tube}`],
    isDangerous: verb === "purge",
    async run(send) {
      const total = sizeOf(selections);
      let changed = 0;
      /** @type {Api.BlockedJob[]} */
      const blocked = [];
      const progress = () => `${done} ${number(changed)} of ${count(total, "job")}`;
      for (const { state, ids } of selections) {
        for (let left = ids.length; left;) {
          const body = { state, ids: ids.slice(-left) };
          const response = await send(`POST /v1/tubes/{tube}/${verb}`, { tube }, body).catch((error) => {
            if (changed) error.message = `${progress()}; then: ${error.message}`;
            throw error;
          });
          changed += response[done];
          blocked.push(...(response.blocked ?? []));
          left = response.left;
        }
      }
      forgetSearch();
      if (blocked.length) return sentence(`${progress()}; ${describeBlocked(blocked)}`);
      return sentence(
        changed < total
          ? `${progress()}; the others had changed their state`
          : `${done} ${count(total, "job")}`,
      );
    },
  });
}

/**
 * Return why the first of these jobs was not retried.
 * @param {Api.BlockedJob[]} blocked
 */
export const describeBlocked = ([first, ...more]) =>
  `job #${first.job} stays failed, because job #${first.blocked_by} has its key` +
  (more.length ? `; so do ${number(more.length)} more` : "");

/** @param {Api.JobSelection[]} selections */
const sizeOf = (selections) => selections.reduce((sum, { ids }) => sum + ids.length, 0);

/**
 * Return the ids of all selected jobs, each once, with the state in which it was seen first.
 * @param {Reader} reader
 * @param {Selector} selector
 */
async function listIds(reader, selector) {
  const selections = [];
  const seen = new Set();
  /** @type {Api.JobIdPage["next"]} */
  let after;
  do {
    const page = await reader.get("/v1/tubes/{tube}/ids", { ...selector, after });
    for (const { state, ids } of page.selections) {
      const unseen = ids.filter((id) => !seen.has(id));
      unseen.forEach((id) => seen.add(id));
      if (unseen.length) selections.push({ state, ids: unseen });
    }
    after = page.next;
  } while (after);
  return selections;
}
