// Tubes and their jobs.

import { button, field } from "../actions.js";
import { PAGE_SIZE, Problem, forPeople } from "../api.js";
import { sessionLink } from "../sessions.js";
import { count, duration, exact, number, payload, sentence, shorten, time } from "../format.js";
import { partsProgress, waitsForParts } from "../parts.js";
import { changed } from "../route.js";
import { findJobs, forgetSearch } from "../search.js";
import {
  FAILURE_STATES,
  RETRIED_STATES,
  conditionsOf,
  describe,
  describeBlocked,
  purgeAll,
  retryAll,
  selectorOf,
} from "../selector.js";
import { trendsOf } from "../trends.js";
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
  lastError,
  link,
  nothing,
  notice,
  pager,
  section,
  small,
  table,
  tabs,
} from "../ui.js";
import { endedJob, keepHint, nameAndTube, readJob } from "./ended.js";

/** @import { Send } from "../actions.js" */
/** @import { Reader } from "../api.js" */
/** @import { Page } from "../route.js" */

const GROUPS_SHOWN = 5;
const GROUPS_MAX = 1_000;
const SUSPECTS =
  "The workers of a suspect have died several times, so a worker gets only a few suspects at a time.";
const STOPPING =
  "The job stays reserved until its function has ended. It is then cancelled, or done if the function still succeeds.";
const STOPPING_PARTS = "All its parts are cancelled. The workers of running parts are asked to stop.";

const STATES = /** @type {const} */ ([
  "failed",
  "retrying",
  "reserved",
  "ready",
  "delayed",
  "done",
  "cancelled",
]);
export const TONES = /** @type {const} */ ({
  ready: "info",
  delayed: "plain",
  reserved: "good",
  retrying: "warning",
  failed: "bad",
  done: "good",
  cancelled: "plain",
});

/** @type {Page} */
export async function tubes(reader, { prefix, after }) {
  const { rows: tubes, next, last } = await reader.list("/v1/tubes", { prefix, after }, (page) => page.tubes);
  const totals = last?.totals;
  const jobsIn = (/** @type {(typeof STATES)[number]} */ state) => (/** @type {Api.TubeView} */ row) =>
    row[state] ? link(amount(row[state], TONES[state]), "tube", { name: row.tube, state }) : amount(0);
  return [
    heading(
      "Jobs",
      "Job queues (tubes) by name. A job is retrying between its attempts, and failed when it was given up.",
      filter("prefix", "Tube starts with"),
    ),
    totals &&
      facts({
        Ready: number(totals.ready),
        Delayed: number(totals.delayed),
        Reserved: number(totals.reserved),
        Retrying: number(totals.retrying),
        Failed: number(totals.failed),
        "Waiting workers": number(totals.waiting),
      }),
    table(tubes, (row) => row.tube, {
      Tube: (row) => [
        link(row.tube, "tube", { name: row.tube }),
        " ",
        row.failing && badge("failing", "bad"),
        row.paused && badge("paused", "warning"),
        !!row.throttled_for_ms && badge("at its rate", "info"),
      ],
      Ready: jobsIn("ready"),
      Delayed: jobsIn("delayed"),
      Reserved: jobsIn("reserved"),
      Retrying: jobsIn("retrying"),
      Failed: jobsIn("failed"),
      "Oldest ready": (row) => duration(row.oldest_ready_ms),
      "Waiting workers": (row) => amount(row.waiting),
    }) ?? nothing("tubes", "coterie jobs put mail hello", "jobs"),
    pager(next),
  ];
}

/** @type {Page} */
export async function tube(reader, query) {
  const selector = selectorOf(query);
  const { tube: name, state } = selector;
  const view = await reader.get("/v1/tubes/{tube}", { tube: name });
  const isFiltered = Boolean(conditionsOf(selector));
  const showsFailures = !isFiltered && !query.after && (!state || /failed|retrying/.test(state));
  return [
    heading(
      name,
      view.paused
        ? `Tube, paused for another ${duration(view.resumes_in_ms)}.`
        : `Tube with ${count(view.waiting ?? 0, "waiting worker")}.`,
      [pause(name, view.paused), view.paused && resume(name)],
    ),
    view.failing && notice("bad", "Most recent attempts have failed, or many jobs keep failing."),
    !!view.suspects &&
      notice(
        "warning",
        `${count(view.suspects, "ready suspect")}. ${SUSPECTS} After a rollback, retry them. `,
        retryAll({ tube: name, state: "suspect" }, "Retry suspects"),
      ),
    html`
      <div class="filters" role="search">
        ${filter("search", "Search arguments, names, keys and errors")}
        ${filter("id", "Job id")}${filter("key", "Key")}${filter("named", "Exact name")}${filter("error", "Error type")}
      </div>`,
    showsFailures && (await failures(reader, name, query.groups ? GROUPS_MAX : GROUPS_SHOWN)),
    tabs(
      [null, ...STATES].map((one) => [
        // The numbers are those of the whole tube, and would not match a filtered list.
        one && !isFiltered ? `${one} (${number(view[one] ?? 0)})` : (one ?? "unfinished"),
        changed({ state: one }),
        state ? state.split(",").includes(one ?? "") : !one,
      ]),
    ),
    await list(reader, selector, query.after).catch((error) => {
      // The fields must stay, so that the user can correct an id.
      if (![400, 404].includes(error.status)) throw error;
      return empty(sentence(error.message));
    }),
    view.group_limit || view.groups || view.rate || view.keep_ms || view.retry
      ? facts({
          Groups: number(view.groups ?? 0),
          "Limit per group": view.group_limit && [
            view.group_limit,
            small(view.group_limit === 1 && view.failed_blocks_group && "a failed job blocks its group"),
          ],
          Rate: view.rate && [
            `${number(view.rate.limit)} per ${exact(view.rate.per_ms)}`,
            small(view.throttled_for_ms && `next job in ${duration(view.throttled_for_ms)}`),
          ],
          "Finished jobs stay": view.keep_ms ? exact(view.keep_ms) : null,
          ...retryFacts(view.retry),
        })
      : null,
    await trendsOf(reader, "tube", name),
  ];
}

/**
 * Return the section with the largest groups of failed and retrying jobs, if there are any.
 * @param {Reader} reader
 * @param {string} tube
 * @param {number} limit
 */
async function failures(reader, tube, limit) {
  const { failures, complete } = await reader.get("/v1/tubes/{tube}/failures", { tube, limit });
  const rows = table(failures, ({ name, error }) => `${name}\n${error}`, {
    "Error and name": (group) => [listGroup(group.error || "no error", tube, group), small(group.name)],
    Failed: (group) => amount(group.failed, TONES.failed),
    Retrying: (group) => amount(group.retrying, TONES.retrying),
    Example: ({ example, message }) => [
      link(`#${example}`, "job", { id: example }),
      small(shorten(message, 120)),
    ],
    Actions: ({ name, error, count: jobs }) =>
      retryAll({ tube, name, error, state: FAILURE_STATES }, `Retry ${count(jobs, "job")}`),
  });
  const more = limit < GROUPS_MAX && html`<a href=${changed({ groups: "all" })}>Show them</a>`;
  return rows && section("Failures", rows, !complete && hint("There are more kinds of failure. ", more));
}

/**
 * Return the link to the failed and retrying jobs with a name and an error type.
 * @param {string} text
 * @param {string} tube
 * @param {{name: string, error: string}} group
 */
const listGroup = (text, tube, { name, error }) =>
  link(text, "tube", { name: tube, state: FAILURE_STATES, named: name, error });

/**
 * Return the selected jobs, with the buttons that change them.
 * @param {Reader} reader
 * @param {import("../selector.js").Selector} selector
 * @param {string} [after]
 */
async function list(reader, selector, after) {
  const { jobs, next, search } = await findJobs(reader, selector, after);
  const { tube } = selector;
  const clear = conditionsOf(selector) && link("Clear filters", "tube", { name: tube });
  return [
    html`
      <div class="heading listed">
        <p>${sentence(describe(selector))} ${clear}</p>
        <div class="tools">${retryAll(selector)}${purgeAll(selector)}</div>
      </div>`,
    search && progressOf(search),
    jobs.some(canCancel) && selection(tube, jobs),
    table(jobs, (job) => job.job, {
      Job: (job) => [
        canCancel(job) &&
          html`<input type="checkbox" value=${job.job} aria-label="Select job #${job.job}" />`,
        link(`#${job.job}`, "job", { id: job.job }),
        small(job.key && shorten(job.key, 40)),
        small(job.group && `group ${shorten(job.group, 40)}`),
      ],
      State: stateOf,
      Arguments: (job) => [
        job.name && html`<div>${shorten(job.name, 60)}</div>`,
        argumentsOf(job, selector.search),
      ],
      Age: (job) => [duration(job.age_ms), small(`planned for ${time(job.due_at_ms)}`)],
      Attempts: (job) => amount(job.attempts),
      "Last error": lastErrorOf,
      Actions: actionsOf,
    }) ??
      (!next && empty(`No ${after ? "more " : ""}${describe(selector)}.`)),
    !search?.isRunning && pager(next),
    hasEnded({ state: selector.state ?? "" }) && keepHint(),
  ];
}

/** @param {import("../search.js").Search} search */
function progressOf({ isRunning, error, startedAt }) {
  if (isRunning) return notice("info", "Still searching…");
  const restart = () => {
    forgetSearch();
    dispatchEvent(new Event("refresh"));
  };
  const again = html`<button onClick=${restart}>Search again</button>`;
  return error
    ? notice("bad", `The search is incomplete: ${error.message}. `, again)
    : hint(`Searched at ${time(startedAt)}. Newer matches are not listed. `, again);
}

/**
 * Return the start of a job's body; for a task of Django, its arguments. Add the searched text if it is elsewhere.
 * @param {Api.JobView} job
 */
function argumentsOf({ name, body }, search = "") {
  const { task, args, kwargs } = Object(body);
  const parts = name && task === name && (args || kwargs) ? [args, kwargs].filter(Boolean) : [body];
  const shown = shorten(parts.map((part) => payload(part)).join(" "), 160);
  const find = (/** @type {string} */ text) => text.toLowerCase().indexOf(search.toLowerCase());
  const at = find(`${name} ${shown}`) < 0 ? find(payload(body)) : -1;
  return [
    code(shown),
    at >= 0 && small(`found in …${payload(body).slice(Math.max(0, at - 40), at + search.length + 5)}…`),
  ];
}

/** @type {Page} */
export async function job(reader, { id = "", after }) {
  const job = await readJob(reader, id);
  if (!job) return endedJob(reader, id);
  const { last_error: error, tube } = job;
  const group = { name: job.name ?? "", error: error?.type ?? "" };
  const hasFailed = FAILURE_STATES.split(",").includes(job.state);
  return [
    heading(
      `Job #${job.job}`,
      [nameAndTube(job), hasFailed && [" · ", listGroup("Jobs with the same name and error", tube, group)]],
      [
        actionsOf(job),
        hasFailed && retryAll({ tube, ...group, state: FAILURE_STATES }, "Retry all of this kind"),
      ],
    ),
    job.state === "failed" && !error && notice("info", "It was given up without an error, as by “Fail job”."),
    job.suspect && notice("warning", `This job is a suspect. ${SUSPECTS}`),
    job.cancel_requested &&
      notice("warning", waitsForParts(job) ? STOPPING_PARTS : `The worker is asked to stop. ${STOPPING}`),
    facts({
      State: stateOf(job),
      Attempts: [job.attempts, small(endsOf(job))],
      Age: [duration(job.age_ms), small(`put ${time(job.created_at_ms)}`)],
      "Planned for": time(job.due_at_ms),
      ...(job.principal && { Principal: job.principal }),
      Priority: job.priority,
      "Time to run": exact(job.ttr_ms),
      Key: job.key,
      Group: job.group,
      Schedule: job.schedule && link(job.schedule, "schedule", { name: job.schedule }),
    }),
    error && lastError(error, job.traceback),
    job.parts && !hasEnded(job) && (await parts(reader, job.job, after)),
    job.result != null && section("Result", html`<pre class="card">${payload(job.result, 2)}</pre>`),
    section("Body", html`<pre class="card">${payload(job.body, 2)}</pre>`),
  ];
}

/**
 * Return how the earlier attempts of a job have ended.
 * @param {Api.JobView} job
 */
function endsOf({ failures, timeouts, releases }) {
  // An attempt that reports an error is released too.
  const postponed = releases - (failures - timeouts);
  return [
    failures && `${number(failures)} failed${timeouts ? ` (${number(timeouts)} by the TTR)` : ""}`,
    postponed > 0 && `${failures ? "at least " : ""}${number(postponed)} postponed or interrupted`,
  ]
    .filter(Boolean)
    .join(", ");
}

/**
 * Return the section with the parts of a job that have started and not ended, and with the one that holds it up.
 * @param {Reader} reader
 * @param {number} job
 * @param {string} [after]
 */
async function parts(reader, job, after) {
  const [cause, { jobs, next }] = await Promise.all([
    reader.get("/v1/jobs/{job}/explain", { job }),
    reader.get("/v1/jobs/{job}/parts", { job, after, limit: PAGE_SIZE }),
  ]);
  const isHeldUp = ["failed", "paused", "no_worker", "retrying"].includes(cause.reason ?? "");
  const show = cause.part && link(`Show #${cause.part}`, "job", { id: cause.part });
  return section(
    "Parts",
    notice(isHeldUp ? "warning" : "info", sentence(cause.text), " ", show),
    table(jobs, (part) => part.job, {
      Part: (part) => link(`#${part.job}`, "job", { id: part.job }),
      Tube: (part) => link(part.tube, "tube", { name: part.tube }),
      State: (part) => stateOf({ ...part, parent: null }),
      Arguments: (part) => [part.name && html`<div>${shorten(part.name, 60)}</div>`, argumentsOf(part)],
      "Last error": lastErrorOf,
    }),
    pager(next),
    hint("Finished parts, and those of later steps, are not listed."),
  );
}

/** @param {Api.JobView} job */
const lastErrorOf = ({ last_error }) =>
  last_error && [last_error.type, small(shorten(last_error.message, 120))];

/**
 * Return the retry settings of a tube or schedule, for `facts`.
 * @param {Api.Retry | null | undefined} retry
 */
export function retryFacts(retry) {
  const { max_failures: limit, delay_ms } = retry ?? {};
  return {
    "Given up": limit == null ? null : limit ? `after ${count(limit, "failure")}` : "never",
    "First backoff": exact(delay_ms),
  };
}

/** @param {boolean | undefined} isRequested */
export const cancelBadge = (isRequested) => isRequested && [" ", badge("cancel requested", "warning")];

/** @param {Api.JobView} job */
const stateOf = ({
  state,
  cancel_requested,
  suspect,
  session,
  worker,
  time_left_ms,
  reserved_for_ms,
  at_ms,
  blocked_by,
  parts,
  parent,
}) => [
  badge(state, TONES[state]),
  cancelBadge(cancel_requested),
  small(partsProgress({ state, parts })),
  small(parent && ["part of ", link(`#${parent}`, "job", { id: parent })]),
  suspect && [" ", badge("suspect", "warning")],
  small(session ? ["by ", sessionLink(session)] : worker && `by ${worker}`),
  small(
    blocked_by && [
      "blocked by ",
      link(`#${blocked_by}`, "job", { id: blocked_by }),
      state === "failed" ? ", which has its key" : " of its group",
    ],
  ),
  small(timeInState({ state, reserved_for_ms, time_left_ms, at_ms })),
];

/** @param {Pick<Api.JobView, "state" | "reserved_for_ms" | "time_left_ms" | "at_ms">} job */
function timeInState({ state, reserved_for_ms, time_left_ms, at_ms }) {
  if (reserved_for_ms != null) return `for ${duration(reserved_for_ms)}`;
  if (!time_left_ms) return null;
  if (hasEnded({ state })) return `kept for another ${duration(time_left_ms)}`;
  // After a time without a leader, the date of a job comes before the end of its delay.
  return `ready in ${duration(Math.min(time_left_ms, (at_ms ?? Infinity) - Date.now()))}`;
}

/** @param {{state: string}} job */
const hasEnded = (job) => ["done", "cancelled"].includes(job.state);

/** @param {Api.JobView} job */
const canCancel = (job) => !job.cancel_requested && !hasEnded(job);

/** @param {Api.JobView} job */
const canRetry = (job) => RETRIED_STATES.includes(job.state) || (job.suspect && job.state === "ready");

/** @param {Api.JobView} job */
function actionsOf(job) {
  const buttons = [
    canRetry(job) && retry(job),
    canCancel(job) && cancel(job),
    job.state === "reserved" && !waitsForParts(job) && fail(job),
  ];
  return buttons.some(Boolean) ? buttons : "";
}

/** @param {Api.JobView} job */
const fail = ({ job, tube, cancel_requested }) =>
  button({
    label: "Fail job",
    question: `Take job #${job} from its worker?`,
    effect: cancel_requested
      ? "Its cancel is requested, so the job is cancelled at once. The next job of its group can then start, although the function may still run."
      : "The worker continues until its next touch. The job stays failed until you retry or cancel it.",
    needs: [`admin jobs/${tube}`],
    isDangerous: true,
    async run(send) {
      const { state } = await send("POST /v1/jobs/{job}/fail", { job }, { force: true });
      return `Job #${job} ${state === "failed" ? "has failed" : "was cancelled"}.`;
    },
  });

/**
 * Return the command of a batch that makes a job ready, unless its state has changed.
 * @param {Api.JobView} job
 */
const retrying = ({ job, tube, state }) => ({ call: "retryJobs", tube, state, ids: [job] });

/** @param {Api.JobView} job */
function retry(job) {
  const isDelayed = job.state === "delayed";
  return button({
    label: isDelayed ? "Run now" : "Retry",
    question: `${isDelayed ? "Run" : "Retry"} job #${job.job} now?`,
    effect: job.parts
      ? "Its failed parts are retried, and it continues. Finished parts do not run again."
      : `It becomes ready, and the next worker of “${job.tube}” can reserve it.`,
    needs: [`use jobs/${job.tube}`],
    async run(send) {
      const { failures } = await sendForEach(send, [job], retrying);
      if (failures.length) throw new Problem(409, failures[0]);
      return `Job #${job.job} was retried.`;
    },
  });
}

/**
 * Send a command for each job, and return why some of them had no effect, and how many jobs are asked to stop.
 * @param {Send} send
 * @param {Api.JobView[]} jobs
 * @param {(job: Api.JobView) => object} commandFor
 */
async function sendForEach(send, jobs, commandFor) {
  /** @type {{answers: {body: {detail?: string, code?: string, cancelled?: boolean, cancel_requested?: boolean, retried?: number, blocked?: Api.BlockedJob[], state?: string}}[]}} */
  const { answers } = await send("POST /v1/batch", {}, { commands: jobs.map(commandFor) });
  const failures = answers.flatMap(({ body }, at) => {
    if (body.detail) return forPeople({ ...body, detail: body.detail });
    if (body.blocked?.length) return describeBlocked(body.blocked);
    const hadEffect = body.cancelled || body.cancel_requested || body.retried;
    return hadEffect ? [] : `job ${jobs[at].job} is already ${body.state ?? "reserved, retried or deleted"}`;
  });
  return { failures, stopping: answers.filter(({ body }) => body.cancel_requested).length };
}

/**
 * @param {string} tube
 * @param {boolean} isPaused
 */
const pause = (tube, isPaused) =>
  button({
    label: isPaused ? "Change pause" : "Pause",
    question: isPaused ? `Change the end of the pause of “${tube}”?` : `Pause “${tube}”?`,
    effect:
      "Workers get no further jobs until the pause ends. Reserved jobs continue, and new jobs can be put.",
    fields: field("Length from now, such as 30s, 15m or 2d", "for", { defaultValue: "1h", required: true }),
    needs: [`admin jobs/${tube}`],
    async run(send, fields) {
      const { resumes_in_ms } = await send(
        "PUT /v1/tubes/{tube}/pause",
        { tube },
        { for: fields.get("for") },
      );
      return `“${tube}” is ${resumes_in_ms ? `paused for ${exact(resumes_in_ms)}` : "not paused"}.`;
    },
  });

/** @param {string} tube */
const resume = (tube) =>
  button({
    label: "Resume",
    question: `Resume “${tube}”?`,
    effect: "Workers get its ready jobs again.",
    needs: [`admin jobs/${tube}`],
    async run(send) {
      await send("PUT /v1/tubes/{tube}/pause", { tube }, { for: "0" });
      return `“${tube}” was resumed.`;
    },
  });

/** @param {Api.JobView} job */
const cancel = ({ job, tube, state, parts, parent }) =>
  button({
    label: "Cancel job",
    question: parent ? `Cancel job #${job}, and with it the flow of job #${parent}?` : `Cancel job #${job}?`,
    effect: parts
      ? `${STOPPING_PARTS} This cannot be undone.`
      : state === "reserved"
        ? `Its worker is asked to stop. ${STOPPING} This cannot be undone.`
        : `It is deleted from “${tube}” and will not run. If a worker takes it first, that worker is asked to stop. This cannot be undone.`,
    needs: [`use jobs/${tube}`],
    isDangerous: true,
    async run(send) {
      const { cancelled, cancel_requested } = await send("DELETE /v1/jobs/{job}", { job, running: "true" });
      if (cancel_requested && parts) return `Job #${job} and its parts are being cancelled.`;
      if (cancel_requested) return `The worker of job #${job} was asked to stop.`;
      if (!cancelled) throw new Problem(409, "the job was not cancelled, because it is already gone");
      return `Job #${job} was cancelled.`;
    },
  });

/**
 * The checkboxes are the only state of the selection. Each stays with the row of its job during updates, so a
 * job that leaves the page is no longer selected, and one that arrives is not selected.
 */
const checkboxes = () => [...document.querySelectorAll(/** @type {"input"} */ ("td input"))];

/**
 * @param {string} tube
 * @param {Api.JobView[]} jobs
 */
function selection(tube, jobs) {
  const check = (/** @type {boolean} */ isOn) => checkboxes().forEach((box) => (box.checked = isOn));
  return html`
    <div class="tools selection">
      <button onClick=${() => check(true)}>Select all on this page</button>
      <button onClick=${() => check(false)}>Select none</button>
      ${jobs.some(canRetry) && onSelected(tube, jobs, "Retry")} ${onSelected(tube, jobs, "Cancel")}
    </div>`;
}

const SELECTED = {
  Retry: {
    appliesTo: canRetry,
    commandFor: retrying,
    done: "retried",
    effect: "They become ready now, including delayed ones.",
  },
  Cancel: {
    appliesTo: canCancel,
    commandFor: (/** @type {Api.JobView} */ { job }) => ({ call: "cancelJob", job, running: true }),
    done: "cancelled",
    effect: `They are deleted and will not run. If a job is reserved, its worker is asked to stop. ${STOPPING} This cannot be undone.`,
  },
};

/**
 * Return the button that acts on the jobs that are selected when its dialog opens.
 * @param {string} tube
 * @param {Api.JobView[]} jobs Those on the page.
 * @param {keyof typeof SELECTED} verb
 */
function onSelected(tube, jobs, verb) {
  const { appliesTo, commandFor, done, effect } = SELECTED[verb];
  /** @type {Api.JobView[]} */
  let selected = [];
  return button({
    label: `${verb} selected`,
    question: `${verb} the selected jobs?`,
    async effect() {
      const ids = checkboxes().flatMap((box) => (box.checked ? box.value : []));
      selected = jobs.filter((job) => ids.includes(String(job.job)) && appliesTo(job));
      if (!selected.length) throw new Problem(409, `none of the selected jobs can be ${done}`);
      const list = selected.map(({ job }) => `#${job}`).join(", ");
      return html`<p><strong>${count(selected.length, "job")}:</strong> ${list}</p><p>${effect}</p>`;
    },
    needs: [`use jobs/${tube}`],
    isDangerous: verb === "Cancel",
    async run(send) {
      const { failures, stopping } = await sendForEach(send, selected, commandFor);
      let result = `${done} ${selected.length - failures.length - stopping} of ${count(selected.length, "job")}`;
      if (stopping) result += `, and asked ${count(stopping, "running job")} to stop`;
      if (failures.length) throw new Problem(409, `${result}: ${failures.join("; ")}`);
      return sentence(result);
    },
  });
}
