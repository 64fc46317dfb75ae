// Tubes and their jobs.

import { button } from "../actions.js";
import { PAGE_SIZE, Problem, pathOf, rawJSON } from "../api.js";
import { client } from "../clients.js";
import { count, duration, number, payload, relative, shorten, time } from "../format.js";
import { changed, current, href } from "../route.js";
import {
  amount,
  badge,
  code,
  empty,
  facts,
  filter,
  heading,
  hint,
  html,
  link,
  nothing,
  pager,
  section,
  small,
  table,
  tabs,
} from "../ui.js";

/** @import { Page } from "../route.js" */

const STATES = /** @type {const} */ (["ready", "delayed", "reserved", "buried"]);
const TONES = /** @type {const} */ ({ ready: "info", delayed: "plain", reserved: "good", buried: "bad" });
const KICKED_MAX = 10_000;

/** @type {Page} */
export async function tubes(reader, { prefix, after }) {
  const { tubes, totals, next } = await reader.get("/v1/tubes", { prefix, after, limit: PAGE_SIZE });
  const jobsIn = (/** @type {Api.JobView["state"]} */ state) => (/** @type {Api.TubeView} */ row) =>
    row[state] ? link(amount(row[state], TONES[state]), "tube", { name: row.tube, state }) : amount(0);
  return [
    heading(
      "Jobs",
      "Tubes by name. Failed jobs are delayed for a retry, buried, or dead.",
      filter("prefix", "Tube starts with"),
    ),
    totals &&
      facts({
        Ready: number(totals.ready),
        Delayed: number(totals.delayed),
        Reserved: number(totals.reserved),
        Buried: number(totals.buried),
        "Waiting workers": number(totals.waiting),
      }),
    table(tubes, (row) => row.tube, {
      Tube: (row) => [
        link(row.tube, "tube", { name: row.tube }),
        " ",
        row.paused && badge("paused", "warning"),
      ],
      Ready: jobsIn("ready"),
      Delayed: jobsIn("delayed"),
      Reserved: jobsIn("reserved"),
      Buried: jobsIn("buried"),
      Dead: (row) => (row.dead ? link(amount(row.dead, "bad"), "tube", { name: row.tube }) : amount(0)),
      "Oldest ready": (row) => duration(row.oldest_ready_ms),
      "Waiting workers": (row) => amount(row.waiting),
    }) ?? nothing("tubes", "coterie jobs put mail hello"),
    pager(next),
  ];
}

/** @type {Page} */
export async function tube(reader, { name = "", state, key, after }) {
  const view = await reader.get("/v1/tubes/{tube}", { tube: name });
  if (!state) {
    // Start with the jobs that need attention, and stay there when the numbers change.
    state = view.buried ? "buried" : (STATES.find((one) => view[one]) ?? "ready");
    history.replaceState(null, "", changed({ state }));
  }
  const { jobs, next } = await reader.get("/v1/tubes/{tube}/jobs", {
    tube: name,
    state,
    key,
    after,
    limit: 20,
  });
  return [
    heading(
      name,
      view.paused
        ? `Tube, paused for another ${duration(view.resumes_in_ms)}.`
        : `Tube with ${count(view.waiting ?? 0, "waiting worker")}.`,
      [
        filter("key", "Find a job by its key"),
        view.buried ? kickAll(name, Math.min(view.buried, KICKED_MAX)) : null,
      ],
    ),
    tabs(
      STATES.map((one) => [
        `${one} (${number(view[one] ?? 0)})`,
        changed({ state: one, key: null }),
        !key && one === state,
      ]),
    ),
    table(jobs, (job) => job.job, {
      Job: (job) => [link(`#${job.job}`, "job", { id: job.job }), small(job.key && shorten(job.key, 40))],
      State: stateOf,
      Body: (job) => code(shorten(payload(job.body), 36)),
      Age: (job) => duration(job.age_ms),
      Attempts: (job) => amount(job.attempts),
      "Last error": ({ last_error }) =>
        last_error && [last_error.type, small(shorten(last_error.message, 120))],
      Actions: actionsOf,
    }) ?? empty(key ? "No job has this key." : `No ${state} jobs.`),
    pager(next),
  ];
}

/** @type {Page} */
export async function job(reader, { id }) {
  const job = await reader.get("/v1/jobs/{job}", { job: id });
  const { last_error: error, dead_letter: rule } = job;
  return [
    heading(
      `Job #${id}`,
      ["In tube ", link(job.tube, "tube", { name: job.tube, state: job.state })],
      actionsOf(job),
    ),
    facts({
      State: stateOf(job),
      Attempts: [job.attempts, small(`${job.failures} failed, ${job.timeouts} timed out`)],
      Age: duration(job.age_ms),
      Priority: job.priority,
      "Time to run": duration(job.ttr_ms),
      Key: job.key,
      "Dead letter tube": rule && [rule.tube, small(`after ${count(rule.after, "failure")}`)],
    }),
    error &&
      section(
        "Last error",
        html`<pre class="card bad">${[error.type, error.message].filter(Boolean).join(": ")}</pre>`,
        hint(`${time(error.at_ms)}, ${relative(error.at_ms)}`, error.worker && `, on ${error.worker}`),
      ),
    section("Body", html`<pre class="card">${payload(job.body, 2)}</pre>`),
  ];
}

/** @param {Api.JobView} job */
const stateOf = ({ state, came_from, session, worker, time_left_ms }) => [
  came_from && state === "ready" ? badge("dead", "bad") : badge(state, TONES[state]),
  small(came_from && `from ${came_from}`),
  small(session ? ["by ", client(session)] : worker && `by ${worker}`),
  small(time_left_ms && `${duration(time_left_ms)} left`),
];

/**
 * A reserved job belongs to its worker.
 * @param {Api.JobView} job
 */
function actionsOf(job) {
  if (job.state === "reserved") return "";
  return [job.came_from ? retry(job, job.came_from) : job.state !== "ready" && kick(job), cancel(job)];
}

/** @param {Api.JobView} job */
const kick = ({ job, tube, failures }) =>
  button({
    label: failures ? "Retry" : "Kick",
    question: `${failures ? "Retry" : "Kick"} job #${job}?`,
    effect: `It becomes ready now, and the next worker of “${tube}” can reserve it.`,
    needs: [`use jobs/${tube}`],
    async run(send) {
      await send("POST /v1/jobs/{job}/kick", { job });
      return `Job #${job} is ready.`;
    },
  });

/**
 * @param {string} tube
 * @param {number} bound
 */
const kickAll = (tube, bound) =>
  button({
    label: "Kick buried jobs",
    question: `Kick ${count(bound, "buried job")}?`,
    effect: `They become ready for the workers of “${tube}”. If none is buried any more, delayed jobs are kicked instead.`,
    needs: [`use jobs/${tube}`],
    async run(send) {
      const { kicked } = await send("POST /v1/tubes/{tube}/kick", { tube }, { bound });
      return `Kicked ${count(kicked, "job")}.`;
    },
  });

/**
 * Replace a dead job with a new one, in one step.
 * @param {Api.JobView} job
 * @param {string} origin
 */
const retry = ({ job, tube, body, priority, key, ttr_ms, failures }, origin) =>
  button({
    label: "Retry",
    question: `Retry job #${job}?`,
    effect: `It is deleted from “${tube}”, and put into “${origin}” as a new job with the same body. It returns after ${count(failures, "failure")}.`,
    needs: [`use jobs/${tube}`, `use jobs/${origin}`],
    async run(send) {
      if (!rawJSON) throw new Problem(400, "this browser could change numbers in the body; use a newer one");
      const call = pathOf("POST /v1/tubes/{tube}/jobs", { tube: origin });
      const put = { call, body, priority, key, ttr: `${ttr_ms}ms`, dead_letter: { tube, after: failures } };
      await send(
        "POST /v1/batch",
        {},
        { atomic: true, commands: [{ call: `POST /v1/jobs/${job}/delete` }, put] },
      );
      leave(tube);
      return `The job is ready in “${origin}”.`;
    },
  });

/** @param {Api.JobView} job */
const cancel = ({ job, tube }) =>
  button({
    label: "Cancel job",
    question: `Cancel job #${job}?`,
    effect: `It is deleted from “${tube}” and will not run. This cannot be undone.`,
    needs: [`use jobs/${tube}`],
    isDangerous: true,
    async run(send) {
      const { cancelled, state } = await send("DELETE /v1/jobs/{job}", { job });
      if (!cancelled) throw new Problem(409, `the job was not cancelled, because it is already ${state}`);
      leave(tube);
      return `Job #${job} was cancelled.`;
    },
  });

/**
 * Go from the page of a deleted job to its tube.
 * @param {string} name
 */
function leave(name) {
  if (current().name === "job") location.replace(href("tube", { name }));
}
