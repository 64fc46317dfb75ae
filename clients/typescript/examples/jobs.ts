import { Client, type Job } from "@coterie/client";

async function send(job: Job<{ to: string }>) {
  console.log("sending a mail to", job.body.to);
}

await using client = new Client();
await client.put("mail", { to: "ann" });

const worker = client.worker("mail", send, { concurrency: 4 });
// The first signal lets the jobs in progress finish. A second one interrupts them.
let signals = 0;
for (const signal of ["SIGINT", "SIGTERM"])
  process.on(signal, () => void worker.stop(++signals > 1 ? { graceMs: 0 } : {}));
await worker.done;
