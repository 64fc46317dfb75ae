import { Client, type Job } from "@coterie/client";

await using client = new Client();
await client.put("mail", { to: "ann" }, { key: "welcome ann" });
const later = await client.put("mail", { to: "bob" }, { delayMs: 3_600_000 });

async function send(job: Job<{ to: string }>) {
  console.log(job.body.to, job.attempt); // return: the job is deleted; throw: it is retried later
  void worker.stop();
}

const worker = client.worker("mail", send, { concurrency: 4 });
await worker.done;
console.log((await client.call("cancelJob", { job: later.job })).cancelled);
