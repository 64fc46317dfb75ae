// Tubes and their jobs.

import { button, field } from "../actions.js";
import { PAGE_SIZE, Problem } from "../api.js";
import { client } from "../clients.js";
import { count, duration, number, payload, sentence, shorten } from "../format.js";
import { changed, current, href } from "../route.js";
import { trendsOf } from "../trends.js";
import {
  amount,
  badge,
  code,
  empty,
  facts,
  filter,
  heading,
  html,
  lastError,
  link,
  nothing,
  pager,
  section,
  small,
  table,
  tabs,
} from "../ui.js";

/** @import { Send } from "../actions.js" */
/** @import { Page } from "../route.js" */

const STATES = /** @type {const} */ (["ready", "delayed", "reserved", "buried"]);
const TONES = /** @type {const} */ ({
  ready: "info",
  delayed: "plain",
  reserved: "good",
  buried: "bad",
  done: "good",
  cancelled: "plain",
});

/** @type {Page} */
export async function tubes(reader, { prefix, after }) {
  const { tubes, totals, next } = await reader.get("/v1/tubes", { prefix, after, limit: PAGE_SIZE });
  const jobsIn = (/** @type {(typeof STATES)[number]} */ state) => (/** @type {Api.TubeView} */ row) =>
    row[state] ? link(amount(row[state], TONES[state]), "tube", { name: row.tube, state }) : amount(0);
  return [
    heading(
      "Jobs",
      "Job queues (tubes) by name. Failed jobs are delayed for a retry, buried, or dead.",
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
        !!row.throttled_for_ms && badge("at its rate", "info"),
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
export async function tube(reader, { name = "", state, key, named, after }) {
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
    name: named,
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
        filter("named", "Filter by name"),
        view.buried ? retryBuried(name) : null,
        [...new Set(jobs.flatMap((job) => job.came_from ?? []))].map((origin) => retryDead(name, origin)),
        view.paused ? resume(name) : pause(name),
        purge(name, state),
      ],
    ),
    view.group_limit || view.groups || view.rate || view.keep_ms || view.retry
      ? facts({
          Groups: number(view.groups ?? 0),
          "Limit per group": view.group_limit,
          Rate: view.rate && [
            `${number(view.rate.limit)} per ${duration(view.rate.per_ms)}`,
            small(view.throttled_for_ms && `next job in ${duration(view.throttled_for_ms)}`),
          ],
          "Finished jobs stay": view.keep_ms ? duration(view.keep_ms) : null,
          "Given up": view.retry?.max_failures === 0 ? "never" : afterFailures(view.retry?.max_failures),
          "First backoff": view.retry?.delay_ms == null ? null : duration(view.retry.delay_ms),
        })
      : null,
    await trendsOf(reader, "tube", name),
    tabs(
      /** @type {const} */ ([...STATES, "done", "cancelled"]).map((one) => [
        one === "done" || one === "cancelled" ? one : `${one} (${number(view[one] ?? 0)})`,
        changed({ state: one, key: null }),
        !key && one === state,
      ]),
    ),
    jobs.some(canChange) && selection(name, jobs),
    table(jobs, (job) => job.job, {
      Job: (job) => [
        canChange(job) &&
          html`<input type="checkbox" value=${job.job} aria-label="Select job #${job.job}" />`,
        link(`#${job.job}`, "job", { id: job.job }),
        small(job.key && shorten(job.key, 40)),
        small(job.group && `group ${shorten(job.group, 40)}`),
      ],
      State: stateOf,
      Body: (job) =>
        job.name
          ? [shorten(job.name, 60), small(shorten(payload(job.body), 36))]
          : code(shorten(payload(job.body), 36)),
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
      [
        "In tube ",
        link(job.tube, "tube", { name: job.tube, state: STATES.find((one) => one === job.state) }),
      ],
      actionsOf(job),
    ),
    facts({
      State: stateOf(job),
      Attempts: [job.attempts, small(`${job.failures} failed, ${job.timeouts} timed out`)],
      Age: duration(job.age_ms),
      ...(job.principal && { Principal: job.principal }),
      Priority: job.priority,
      "Time to run": duration(job.ttr_ms),
      Name: job.name,
      Key: job.key,
      Group: job.group,
      "Dead letter tube": rule && [rule.tube, small(afterFailures(rule.after))],
      Schedule:
        job.schedule && link(job.schedule.task, "task", { pool: job.schedule.pool, id: job.schedule.task }),
    }),
    error && lastError(error, job.traceback),
    job.result != null && section("Result", html`<pre class="card">${payload(job.result, 2)}</pre>`),
    section("Body", html`<pre class="card">${payload(job.body, 2)}</pre>`),
  ];
}

/** @param {number | null | undefined} limit */
const afterFailures = (limit) => (limit ? `after ${count(limit, "failure")}` : null);

/** @param {Api.JobView} job */
const stateOf = ({ state, came_from, session, worker, time_left_ms, blocked_by }) => [
  came_from && state === "ready" ? badge("dead", "bad") : badge(state, TONES[state]),
  small(came_from && `from ${came_from}`),
  small(session ? ["by ", client(session)] : worker && `by ${worker}`),
  small(blocked_by && ["waits for ", link(`#${blocked_by}`, "job", { id: blocked_by })]),
  small(time_left_ms && `${duration(time_left_ms)} left`),
];

/**
 * A reserved job belongs to its worker, and a finished one cannot change.
 * @param {Api.JobView} job
 */
const canChange = (job) => !["reserved", "done", "cancelled"].includes(job.state);

/** @param {Api.JobView} job */
const canRetry = (job) => canChange(job) && (job.state !== "ready" || Boolean(job.came_from));

/** @param {Api.JobView} job */
function actionsOf(job) {
  if (job.state === "reserved") return bury(job);
  return canChange(job) ? [canRetry(job) && retry(job), cancel(job)] : "";
}

/** @param {Api.JobView} job */
const bury = ({ job, tube }) =>
  button({
    label: "Bury",
    question: `Take job #${job} from its worker?`,
    effect: "The worker continues until its next touch. The job stays buried until you kick or cancel it.",
    needs: [`admin jobs/${tube}`],
    isDangerous: true,
    async run(send) {
      await send("POST /v1/jobs/{job}/bury", { job }, { force: true });
      return `Job #${job} is buried.`;
    },
  });

/**
 * Return the command of a batch that makes a job ready, a dead one in its former tube.
 * @param {Api.JobView} job
 */
const retrying = ({ job, tube, came_from }) =>
  came_from ? { call: "retryJobs", tube: came_from, dead_letter: tube, only: job } : { call: "kickJob", job };

/** @param {Api.JobView} job */
function retry(job) {
  const [label, target] = [job.failures ? "Retry" : "Kick", job.came_from ?? job.tube];
  return button({
    label,
    question: `${label} job #${job.job}?`,
    effect: `It becomes ready now, and the next worker of “${target}” can reserve it.`,
    needs: [`use jobs/${job.tube}`, `use jobs/${target}`],
    async run(send) {
      const [failure] = await failuresOf(send, [job], retrying);
      if (failure) throw new Problem(409, failure);
      return `Job #${job.job} is ready in “${target}”.`;
    },
  });
}

/**
 * Send a command for each job, and return why some of them had no effect.
 * @param {Send} send
 * @param {Api.JobView[]} jobs
 * @param {(job: Api.JobView) => object} commandFor
 */
async function failuresOf(send, jobs, commandFor) {
  /** @type {{answers: {body: {detail?: string, cancelled?: boolean, kicked?: boolean, retried?: number, state?: string}}[]}} */
  const { answers } = await send("POST /v1/batch", {}, { commands: jobs.map(commandFor) });
  return answers.flatMap(({ body }, at) => {
    if (body.detail) return body.detail;
    const hadEffect = body.cancelled ?? body.kicked ?? body.retried;
    return hadEffect ? [] : `job ${jobs[at].job} is already ${body.state ?? "reserved, retried or deleted"}`;
  });
}

/** @param {string} tube */
const retryBuried = (tube) =>
  button({
    label: "Retry all buried",
    question: `Retry all buried jobs of “${tube}”?`,
    effect: "They become ready now, also those that are not on this page.",
    needs: [`use jobs/${tube}`],
    run: (send) => repeat("retried", () => send("POST /v1/tubes/{tube}/retry", { tube }, {})),
  });

/**
 * @param {string} tube The dead letter tube.
 * @param {string} origin
 */
const retryDead = (tube, origin) =>
  button({
    label: `Retry all from ${shorten(origin, 20)}`,
    question: `Retry all dead jobs from “${origin}”?`,
    effect: `They move from “${tube}” back to “${origin}” and become ready, also those that are not on this page. Reserved jobs stay.`,
    needs: [`use jobs/${tube}`, `use jobs/${origin}`],
    run: (send) =>
      repeat("retried", () => send("POST /v1/tubes/{tube}/retry", { tube: origin }, { dead_letter: tube })),
  });

/**
 * @param {string} tube
 * @param {string} shown The state of the listed jobs.
 */
const purge = (tube, shown) =>
  button({
    label: "Purge",
    question: `Purge “${tube}”?`,
    effect:
      "The jobs are deleted, also those that are not on this page. A worker loses its reserved job. This cannot be undone.",
    fields: html`
      <label class="field">Jobs to delete
        <select name="state">
          ${STATES.map((state) => html`<option value=${state} selected=${state === shown}>all ${state} jobs</option>`)}
          <option value="">all jobs</option>
        </select>
      </label>`,
    needs: [`admin jobs/${tube}`],
    isDangerous: true,
    run: (send, fields) =>
      repeat("purged", () =>
        send("POST /v1/tubes/{tube}/purge", { tube }, { state: fields.get("state") || null }),
      ),
  });

/**
 * Repeat a request that covers a limited number of jobs, and return the message for the user.
 * The first response sets the goal, so a steady flow of new jobs cannot keep it running.
 * @param {"retried" | "purged"} verb The field of the response that counts the jobs.
 * @param {() => ReturnType<Send>} request
 */
async function repeat(verb, request) {
  let [done, left, goal] = [0, 0, 0];
  const progress = () => `${verb} ${count(done, "job")}${left ? `, with ${number(left)} left` : ""}`;
  do {
    const response = await request().catch((error) => {
      if (done) error.message = `${progress()}; then: ${error.message}`;
      throw error;
    });
    done += response[verb];
    left = response.left;
    goal ||= done + left;
  } while (left && done < goal);
  return sentence(progress());
}

/** @param {string} tube */
const pause = (tube) =>
  button({
    label: "Pause",
    question: `Pause “${tube}”?`,
    effect:
      "Workers get no further jobs until the pause ends. Reserved jobs continue, and new jobs can be put.",
    fields: field("Length, such as 30s, 15m or 2d", "for", { defaultValue: "1h", required: true }),
    needs: [`admin jobs/${tube}`],
    async run(send, fields) {
      const { resumes_in_ms } = await send(
        "PUT /v1/tubes/{tube}/pause",
        { tube },
        { for: fields.get("for") },
      );
      return `“${tube}” is paused for ${duration(resumes_in_ms)}.`;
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
    commandFor: retrying,
    done: "retried",
    effect: "They become ready now; dead jobs in their former tubes.",
  },
  Cancel: {
    commandFor: (/** @type {Api.JobView} */ { job }) => ({ call: "cancelJob", job }),
    done: "cancelled",
    effect: "They are deleted and will not run. This cannot be undone.",
  },
};

/**
 * Return the button that acts on the jobs that are selected when its dialog opens.
 * @param {string} tube
 * @param {Api.JobView[]} jobs Those on the page.
 * @param {keyof typeof SELECTED} verb
 */
function onSelected(tube, jobs, verb) {
  const { commandFor, done, effect } = SELECTED[verb];
  /** @type {Api.JobView[]} */
  let selected = [];
  return button({
    label: `${verb} selected`,
    question: `${verb} the selected jobs?`,
    async effect() {
      const ids = checkboxes().flatMap((box) => (box.checked ? box.value : []));
      selected = jobs.filter(({ job }) => ids.includes(String(job)));
      const list = selected.map(({ job }) => `#${job}`).join(", ");
      return html`<p><strong>${count(selected.length, "job")}:</strong> ${list}</p><p>${effect}</p>`;
    },
    needs: [`use jobs/${tube}`],
    isDangerous: verb === "Cancel",
    async run(send) {
      const failures = await failuresOf(send, selected, commandFor);
      const result = `${done} ${selected.length - failures.length} of ${count(selected.length, "job")}`;
      if (failures.length) throw new Problem(409, `${result}: ${failures.join("; ")}`);
      return sentence(result);
    },
  });
}

/**
 * Go from the page of a deleted job to its tube.
 * @param {string} name
 */
function leave(name) {
  if (current().name === "job") location.replace(href("tube", { name }));
}
