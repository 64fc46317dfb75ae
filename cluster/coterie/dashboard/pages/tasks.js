// Pools of tasks, with their workers.

import { button } from "../actions.js";
import { PAGE_SIZE, Problem } from "../api.js";
import { sessionLink, revokeGrant } from "../sessions.js";
import { count, duration, number, payload, relative } from "../format.js";
import { changed } from "../route.js";
import { trendsOf } from "../trends.js";
import {
  amount,
  badge,
  empty,
  errorLine,
  filter,
  heading,
  hint,
  html,
  lastError,
  link,
  more,
  nothing,
  notice,
  pager,
  section,
  shownMax,
  small,
  table,
  tabs,
} from "../ui.js";

/** @import { Page } from "../route.js" */

/** @type {Record<Api.TaskView["state"], import("../ui.js").Tone>} */
const TONES = { failed: "bad", held: "good", free: "info", delayed: "warning", blocked: "warning" };

/** @param {string} state */
const labelOf = (state) => (state === "held" ? "running" : state);

/**
 * Return whether a pool is the record of the schedules that a deployment has removed (`declarations.py`).
 * @param {Api.PoolSummary | Api.PoolView} view
 * @param {number} workers
 */
const isRecord = ({ pool, task_count, free_count }, workers) =>
  pool.endsWith(".removed") && !workers && free_count === task_count;

/** @type {Page} */
export async function pools(reader, { prefix, after }) {
  const { rows: all, next } = await reader.list("/v1/pools", { prefix, after }, (page) => page.pools);
  const records = all.filter((one) => isRecord(one, one.session_count));
  const pools = all.filter((one) => !records.includes(one));
  return [
    heading("Tasks", "The workers of a pool share its tasks.", filter("prefix", "Pool starts with")),
    table(pools, (one) => one.pool, {
      Pool: ({ pool }) => link(pool, "pool", { name: pool }),
      Tasks: (one) => amount(one.task_count),
      Free: (one) => amount(one.free_count),
      Delayed: (one) => amount(one.delayed_count, "warning"),
      Failed: ({ pool: name, failed_count: failed }) =>
        failed ? link(amount(failed, "bad"), "pool", { name, state: "failed" }) : amount(0),
      Workers: (one) => amount(one.session_count),
    }) ?? nothing("pools", "coterie tasks put imports customers", "tasks"),
    records.length > 0 &&
      hint(
        "Deployments have recorded their removed schedules and limits in: ",
        records.map(({ pool }, at) => [at > 0 && ", ", link(pool, "pool", { name: pool })]),
      ),
    pager(next),
  ];
}

/** @type {Page} */
export async function pool(reader, { name = "", state, after }) {
  const params = { pool: name, state, after };
  const { rows, next, last } = await reader.list("/v1/pools/{pool}", params, (page) => page.tasks);
  const view = /** @type {Api.PoolView} */ (last);
  const { task_count, failed_count, failing, sessions } = view;
  if (isRecord(view, sessions.length))
    return [
      heading(
        name,
        "Deployments have removed these. This record keeps old workers from creating them again.",
      ),
      table(rows, (task) => task.id, { "Removed by a deployment": (task) => task.id }),
      pager(next),
    ];
  return [
    heading(
      name,
      `Pool: ${count(task_count, "task")}, ${number(failed_count)} failed, ${count(sessions.length, "worker")}.`,
    ),
    failing.length > 0 &&
      notice(
        "bad",
        "These permanent tasks keep failing: ",
        failing.map((id, at) => [at > 0 && ", ", link(id, "task", { pool: name, id })]),
      ),
    await trendsOf(reader, "pool", name),
    tabs(
      [undefined, ...Object.keys(TONES)].map((one) => [
        one ? labelOf(one) : "all",
        changed({ state: one }),
        one === state,
      ]),
    ),
    tasks(name, rows) ??
      (!next && empty(`This pool has no ${after ? "more " : ""}${state ? `${labelOf(state)} ` : ""}tasks.`)),
    pager(next),
    section(
      "Workers",
      table(sessions.slice(0, shownMax(PAGE_SIZE)), (worker) => worker.session, {
        Session: (worker) => sessionLink(worker.session),
        Running: (worker) => amount(worker.held),
        "Fair share": (worker) => amount(worker.share),
        Joined: (worker) => `${duration(worker.joined_for_ms)} ago`,
      }) ?? empty("This pool has no workers."),
      hint(more(sessions.length - shownMax(PAGE_SIZE))),
    ),
  ];
}

/** @type {Page} */
export async function task(reader, { pool = "", id = "" }) {
  const view = await reader.get("/v1/pools/{pool}/tasks/{task}", { pool, task: id });
  return [
    heading(id, ["Task of pool ", link(pool, "pool", { name: pool })]),
    tasks(pool, [view]),
    view.last_error && lastError(view.last_error),
    view.data != null && section("Data", html`<pre class="card">${payload(view.data, 2)}</pre>`),
  ];
}

/**
 * @param {string} pool
 * @param {Api.TaskView[]} views
 */
const tasks = (pool, views) =>
  table(views, (task) => task.id, {
    Task: ({ id, permanent, principal }) => [
      link(id, "task", { pool, id }),
      small(permanent && "permanent"),
      small(principal && `put by ${principal}`),
    ],
    State: ({ state, holder, held_for_ms, delayed_for_ms }) => [
      badge(labelOf(state), TONES[state]),
      small(holder && ["on ", sessionLink(holder), ` for ${duration(held_for_ms)}`]),
      small(delayed_for_ms && `${duration(delayed_for_ms)} left`),
    ],
    Attempts: (task) => amount(task.attempts),
    Failures: (task) => amount(task.failures, "bad"),
    "Last error": ({ last_error: error }) => error && [relative(error.at_ms), errorLine(error)],
    Actions: ({ id, state, holder, token, revoked_ends_in_ms }) => [
      (state === "failed" || state === "delayed") && retry(pool, id),
      revokeGrant("pools", pool, { session: holder, token, revoked_ends_in_ms }, `the task “${id}”`),
    ],
  });

/**
 * @param {string} pool
 * @param {string} task
 */
const retry = (pool, task) =>
  button({
    label: "Retry",
    question: `Retry “${task}” now?`,
    effect: `The next free worker of “${pool}” gets it.`,
    needs: [`use tasks/${pool}`],
    async run(send) {
      /** @type {Api.TaskRan} */
      const { run } = await send("POST /v1/pools/{pool}/tasks/{task}/run", { pool, task });
      if (run === "skipped") throw new Problem(409, `task “${task}” is no longer failed or delayed`);
      return `“${task}” was retried.`;
    },
  });
