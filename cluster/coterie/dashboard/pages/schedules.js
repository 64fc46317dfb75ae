// Pools of tasks, with their schedules and workers.

import { button } from "../actions.js";
import { PAGE_SIZE } from "../api.js";
import { client, revokeGrant } from "../clients.js";
import { count, duration, number, relative, shorten } from "../format.js";
import { trendsOf } from "../trends.js";
import {
  amount,
  badge,
  code,
  empty,
  filter,
  heading,
  hint,
  link,
  moment,
  nothing,
  notice,
  pager,
  section,
  small,
  table,
} from "../ui.js";

/** @import { Page } from "../route.js" */

// The overview sends one request for each pool.
const POOLS_MAX = 5;
const TASKS_MAX = 20;

/** @type {Record<Api.TaskView["state"], [string, import("../ui.js").Tone]>} */
const STATES = {
  held: ["running", "good"],
  free: ["due", "warning"],
  delayed: ["retrying", "warning"],
  blocked: ["blocked", "warning"],
  failed: ["failed", "bad"],
  scheduled: ["scheduled", "info"],
  paused: ["paused", "plain"],
  over: ["ended", "plain"],
};

/** @type {Page} */
export async function schedules(reader, { prefix, after }) {
  const { pools, next } = await reader.get("/v1/pools", { prefix, after, limit: POOLS_MAX });
  const views = await Promise.all(
    pools.map(({ pool }) => reader.get("/v1/pools/{pool}", { pool, limit: TASKS_MAX })),
  );
  const sections = views.map((view) =>
    section(
      [link(view.pool, "pool", { name: view.pool }), small(summary(view))],
      failingSchedules(view),
      tasks(view),
      view.next && hint(link(`Show all ${number(view.task_count)} tasks`, "pool", { name: view.pool })),
    ),
  );
  return [
    heading("Schedules", "Scheduled and one-time tasks, by pool.", filter("prefix", "Pool starts with")),
    sections.length ? sections : nothing("pools", "coterie tasks schedule reports hourly --every 1h"),
    pager(next),
  ];
}

/** @type {Page} */
export async function pool(reader, { name = "", after }) {
  const view = await reader.get("/v1/pools/{pool}", { pool: name, after, limit: PAGE_SIZE });
  return [
    heading(name, `Pool: ${summary(view)}.`),
    failingSchedules(view),
    await trendsOf(reader, "pool", name),
    tasks(view),
    pager(view.next),
    section(
      view.sessions.length > PAGE_SIZE ? `First ${PAGE_SIZE} workers` : "Workers",
      table(view.sessions.slice(0, PAGE_SIZE), (worker) => worker.session, {
        Session: (worker) => client(worker.session),
        Running: (worker) => amount(worker.held),
        "Fair share": (worker) => amount(worker.share),
        Joined: (worker) => `${duration(worker.joined_for_ms)} ago`,
      }) ?? empty("This pool has no workers."),
    ),
  ];
}

/** @param {Api.PoolView} view */
const summary = ({ task_count, failed_count, sessions }) =>
  `${count(task_count, "task")}, ${number(failed_count)} failed, ${count(sessions.length, "worker")}`;

/** @param {Api.PoolView} view */
const failingSchedules = ({ pool, failing }) =>
  failing.length > 0 &&
  notice(
    "bad",
    "These schedules keep failing: ",
    failing.map((id, at) => [at > 0 && ", ", link(id, "task", { pool, id })]),
  );

/** @param {Pick<Api.PoolView, "pool" | "tasks" | "failing">} view */
export const tasks = ({ pool, tasks, failing }) =>
  table(tasks, (task) => task.id, {
    Task: ({ id, schedule, job, principal }) => [
      link(id, "task", { pool, id }),
      small(
        !schedule
          ? "once"
          : schedule.cron
            ? [code(schedule.cron), " ", schedule.timezone]
            : `every ${duration(schedule.every_ms)}`,
      ),
      small(job && ["puts a job into ", link(job.tube, "tube", { name: job.tube })]),
      small(principal && `put by ${principal}`),
    ],
    State: ({ id, state, holder, held_for_ms, worker_count, job, runs }) => [
      badge(...STATES[state]),
      failing.includes(id) && [" ", badge("failing", "bad")],
      runs.map((run) => small(run.job && link(`job #${run.job}`, "job", { id: run.job }))),
      small(
        holder
          ? ["on ", client(holder), ` for ${duration(held_for_ms)}`]
          : !worker_count && !job && "no worker",
      ),
    ],
    "Last run": lastRun,
    Duration: (task) => duration(task.last_run?.duration_ms),
    "Next run": (task) => moment(task.next_due_ms),
    Missed: (task) => amount(task.missed, "bad"),
    Skipped: (task) => amount(task.skipped, "warning"),
    Actions: (task) => [
      (task.schedule || task.state === "failed") && run(pool, task),
      task.schedule && pause(pool, task.id, task.schedule.paused),
      revokeGrant("pools", pool, { session: task.holder, token: task.token }),
    ],
  }) ?? empty("This pool has no tasks.");

/** @param {Api.TaskView} task */
function lastRun({ last_run: run, last_error: error }) {
  if (run && run.result !== "failed")
    return [`${run.result} ${relative(run.ended_at_ms)}`, small(`on ${run.worker}`)];
  return (
    error && [
      `failed ${relative(error.at_ms)}`,
      small(`on ${error.worker}`),
      small(shorten(`${error.type}: ${error.message}`, 300)),
    ]
  );
}

/**
 * @param {string} pool
 * @param {Api.TaskView} task
 */
const run = (pool, { id, schedule }) =>
  button({
    label: "Run now",
    question: `Run “${id}” now?`,
    effect: `The next free worker of “${pool}” gets it.${schedule ? " Its schedule does not change." : ""}`,
    needs: [`use tasks/${pool}`],
    async run(send) {
      /** @type {Api.TaskRan} */
      const { run } = await send("POST /v1/pools/{pool}/tasks/{task}/run", { pool, task: id });
      return {
        started: `“${id}” is due now.`,
        buffered: `“${id}” runs after its current run.`,
        skipped: `Skipped: the last run of “${id}” has not ended.`,
      }[run];
    },
  });

/**
 * @param {string} pool
 * @param {string} task
 * @param {boolean} isPaused
 */
function pause(pool, task, isPaused) {
  const label = isPaused ? "Resume" : "Pause";
  return button({
    label,
    question: `${label} the schedule of “${task}”?`,
    effect: isPaused
      ? "It runs again at its next scheduled time."
      : "No run starts until you resume it, and none is caught up. A run in progress continues.",
    needs: [`admin tasks/${pool}`],
    async run(send) {
      await send(`POST /v1/pools/{pool}/tasks/{task}/${label.toLowerCase()}`, { pool, task });
      return `“${task}” was ${label.toLowerCase()}d.`;
    },
  });
}
