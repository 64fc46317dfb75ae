import { Client, type Job } from "@coterie/client";

await using client = new Client();
const weekly = client.schedule("weekly-ts");
await weekly.set({
  cron: "0 6 * * MON",
  timezone: "Europe/Berlin",
  tube: "reports-ts",
  body: { format: "pdf" },
});
await weekly.run(); // do not wait for Monday

async function write(job: Job<{ format: string }>) {
  console.log(job.name, job.body.format);
  void worker.stop();
}

const worker = client.worker("reports-ts", write);
await worker.done;
await weekly.delete();
