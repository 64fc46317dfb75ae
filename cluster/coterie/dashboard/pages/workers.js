// The workers of tubes and pools, with their jobs and tasks.

import { sessionLink } from "../sessions.js";
import { duration, number } from "../format.js";
import {
  badge,
  code,
  facts,
  filter,
  heading,
  hint,
  html,
  link,
  nothing,
  notice,
  small,
  some,
  table,
} from "../ui.js";
import { cancelBadge } from "./jobs.js";

/** @param {Api.WorkerActivity} activity */
const isWork = (activity) => activity.held_for_ms != null;

/** @type {import("../route.js").Page} */
export async function workers(reader, { prefix }) {
  const { activities, complete } = await reader.get("/v1/workers", { prefix });
  const rows = [...Map.groupBy(activities, (one) => one.session ?? one.worker ?? "")];
  rows.sort(([a], [b]) => a.localeCompare(b));
  const busy = rows.filter(([, all]) => all.some(isWork)).length;
  return [
    heading(
      "Workers",
      "Of all tubes and pools that you may read.",
      filter("prefix", "Tube or pool starts with"),
    ),
    !complete && notice("warning", "This is only a part of the workers and their work. Enter a prefix."),
    rows.length > 0 &&
      facts({
        Busy: number(busy),
        Idle: number(rows.length - busy),
        "Jobs in progress": number(activities.filter((one) => one.job).length),
        "Tasks in progress": number(activities.filter((one) => one.task).length),
      }),
    table(rows, ([key]) => key, {
      Worker: ([, [{ session, worker }]]) =>
        session ? [sessionLink(session), small(worker)] : (worker ?? "Workers without a name"),
      State: ([, all]) => (all.some(isWork) ? badge("busy", "good") : badge("idle")),
      "Works for": ([, all]) =>
        some([...Map.groupBy(all, ({ tube, pool }) => `${tube}\n${pool}`).values()], ([one]) => source(one)),
      Doing: ([, all]) => some(longestFirst(all), work),
    }) ?? nothing("workers", "coterie jobs work mail -- cat", "jobs", "tasks"),
    hint("A worker of a tube is known while it holds a job or waits for one."),
  ];
}

/** @param {Api.WorkerActivity[]} all */
const longestFirst = (all) =>
  all.filter(isWork).sort((a, b) => Number(b.held_for_ms) - Number(a.held_for_ms));

/** @param {Api.WorkerActivity} activity */
function source({ tube, pool }) {
  const [kind, name] = tube ? ["tube", tube] : ["pool", pool];
  return html`<span class="muted">${kind}</span> ${link(name, kind, { name })}`;
}

/** @param {Api.WorkerActivity} activity */
function work({ tube, pool, job, name, task, held_for_ms, cancel_requested }) {
  const target = job ? link(`Job #${job}`, "job", { id: job }) : link(task, "task", { pool, id: task });
  return html`${target} ${name && code(name)} <span class="muted">of ${tube ?? pool}, for</span> ${duration(held_for_ms)}${cancelBadge(cancel_requested)}`;
}
