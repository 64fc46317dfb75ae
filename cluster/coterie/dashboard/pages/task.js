// One task, with its last runs.

import { count, duration } from "../format.js";
import { badge, empty, heading, hint, lastError, link, meter, moment, section, table } from "../ui.js";
import { tasks } from "./schedules.js";

/** @type {import("../route.js").Page} */
export async function task(reader, { pool = "", id = "" }) {
  const [view, { runs }] = await Promise.all([
    reader.get("/v1/pools/{pool}/tasks/{task}", { pool, task: id }),
    reader.get("/v1/pools/{pool}/tasks/{task}/history", { pool, task: id }),
  ]);
  const longest = Math.max(1, ...runs.map((run) => run.duration_ms));
  return [
    heading(id, [
      "Task of pool ",
      link(pool, "pool", { name: pool }),
      `, with ${count(view.worker_count, "worker")}.`,
    ]),
    tasks({ pool, tasks: [view], failing: [] }),
    view.schedule &&
      section(
        "Last runs",
        table(runs, (run) => runs.indexOf(run), {
          Started: (run) => moment(run.ended_at_ms - run.duration_ms),
          Outcome: ({ result }) =>
            badge(result, result === "finished" ? "good" : result === "failed" ? "bad" : "warning"),
          Duration: (run) => meter(run.duration_ms / longest, duration(run.duration_ms)),
          Worker: (run) => run.worker,
        }) ?? empty("No run has ended yet."),
        hint("This list is in the memory of this node. After a restart, it may have fewer runs."),
      ),
    view.last_error && lastError(view.last_error),
  ];
}
