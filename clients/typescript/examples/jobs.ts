import { Client, type Job } from "@coterie/client";

async function send(job: Job<{ to: string }>) {
  console.log("sending a mail to", job.body.to);
}

await using client = new Client();
await client.put("mail", { to: "ann" });

const worker = client.worker("mail", send, { concurrency: 4 });
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => void worker.stop());
await worker.done;
