import { Client, type Task } from "@coterie/client";

await using client = new Client();
await client.putTasks("reports", [{ id: "import 7", data: "s3://in/7" }]);

async function run(task: Task) {
  console.log(task.id, task.data, task.token > 0); // return: finished; throw: retried later
  void runner.stop();
}

const runner = client.runner("reports", run, { concurrency: 4 });
await runner.done;
await client.call("deletePool", { pool: "reports" });
