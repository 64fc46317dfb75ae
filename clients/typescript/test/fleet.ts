// The TypeScript worker of the long run. Its arguments are its tubes.
// jepsen-style/jepsen/drills/fleet describes the kinds of jobs, and the ledger that they write to.

import { openSync, writeSync } from "node:fs";
import { devNull } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, type Job } from "@coterie/client";

const STEP_MS = 200;

const ledger = openSync(process.env.FLEET_LEDGER!, "a");
const writer = `${process.env.FLEET_WORKER} ${process.pid}`;
const leaked: unknown[] = [];

async function work(job: Job<{ label: string; kind: string; seconds: number }>) {
  const { label, kind, seconds } = job.body;
  const note = (event: string) =>
    writeSync(ledger, `${Date.now() / 1000} ${writer} ${event} ${label} ${job.attempt}\n`);
  note("begin");
  for (let step = 0; step < Math.round((1000 * seconds) / STEP_MS); step++) {
    await sleep(STEP_MS);
    note("step");
    job.signal.throwIfAborted();
  }
  const isFirst = job.attempt === 1;
  if (kind === "broken" || (kind === "flaky" && isFirst)) {
    throw new Error("the database does not respond");
  }
  if (kind === "crash" && isFirst) process.exit(77);
  while (kind === "hang" && isFirst) {
    await sleep(STEP_MS);
    note(job.signal.aborted ? "ignore" : "step");
  }
  if (kind === "leak") leaked.push(Buffer.alloc(4 << 20, "x"), openSync(devNull, "r"));
  note("done");
}

const client = new Client();
const worker = client.worker(process.argv.slice(2), work, { concurrency: 4, maxRunMs: 100_000 });
process.once("SIGTERM", () => void worker.stop({ graceMs: 25_000 }));
try {
  await worker.done;
} catch (error) {
  console.error(error);
  process.exitCode = 1;
}
await client.close();
// A handler that hangs would keep the process alive.
process.exit();
