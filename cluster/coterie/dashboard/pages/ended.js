// The page of a job that is gone. The cluster forgets a job at its end, so this file remembers the open one.

import { Problem } from "../api.js";
import { findJobId } from "../selector.js";
import { code, empty, heading, hint, link } from "../ui.js";

/** @import { Reader } from "../api.js" */

const EVENTS_PER_REQUEST = 1_000;
const REQUESTS_MAX = 40;

/** @type {Record<string, string | undefined>} By the event that removes a job. */
const ENDS = {
  deleted: "This job was deleted without a worker.",
  cancelled: "This job was cancelled.",
  purged: "This job was purged.",
};

/**
 * The job that was read last, by the id in its address, and the log position at which it still existed.
 * @type {{id: string, job: Api.JobView, index: number, end?: string} | null}
 */
let seen = null;

/** @param {Api.JobView} job */
export const nameAndTube = ({ name, tube }) => [
  name ? [code(name), " in tube "] : "In tube ",
  link(tube, "tube", { name: tube }),
];

export const keepHint = () =>
  hint("A job stays after its end only if it or its tube has the setting ", code("keep"), ".");

/**
 * Return a job, or null if the cluster does not have it.
 * @param {Reader} reader
 * @param {string} id See `findJobId`.
 */
export async function readJob(reader, id) {
  try {
    const job = await reader.get("/v1/jobs/{job}", { job: await findJobId(reader, id) });
    seen = { id, job, index: reader.index };
    return job;
  } catch (error) {
    if (error instanceof Problem && error.status === 404) return null;
    throw error;
  }
}

/**
 * Return the page for a job that `readJob` has not found.
 * @param {Reader} reader
 * @param {string} id
 */
export async function endedJob(reader, id) {
  const known = seen?.id === id ? seen : null;
  if (!known) {
    const title = heading(`Job #${id}`, link("Show all tubes", "tubes", {}));
    return [title, empty("This job has ended, or it never existed."), keepHint()];
  }
  known.end ??= await endOf(reader, known.job, known.index);
  return [heading(`Job #${known.job.job}`, nameAndTube(known.job)), empty(known.end), keepHint()];
}

/**
 * Return how a job has ended, from the events after a log position.
 * @param {Reader} reader
 * @param {Api.JobView} view
 * @param {number} after
 */
async function endOf(reader, { job, tube }, after) {
  for (let count = 0; count < REQUESTS_MAX; count++) {
    const page = await reader.get("/v1/events", { path: `/tubes/${tube}`, after, limit: EVENTS_PER_REQUEST });
    const end = page.events.find((event) => event.job === job && ENDS[event.what]);
    // A worker finishes its job by deleting it under its token.
    if (end) return end.what === "deleted" && end.token ? "This job is done." : String(ENDS[end.what]);
    if (!page.more) break;
    after = page.next;
  }
  return "This job has ended. This node no longer knows how.";
}
