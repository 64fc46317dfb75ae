import { setTimeout } from "node:timers/promises";
import { Client, type Task } from "@coterie/client";

async function read(task: Task) {
  console.log("reading", task.id);
  // Read messages here. The signal is aborted when this runner must stop the task.
  while (true) await setTimeout(1_000, null, { signal: task.signal });
}

await using client = new Client();
const tasks = ["partition-0", "partition-1"].map((id) => ({ id, permanent: true }));
await client.call("putTasks", { pool: "readers", tasks, give_back: true });

const runner = client.runner("readers", read, { concurrency: 12 });
// The tasks have no end, so do not wait for them after a signal.
for (const signal of ["SIGINT", "SIGTERM"]) {
  process.once(signal, () => void runner.stop({ graceMs: 0 }));
}
await runner.done;
