/** Programs that block their event loop. These tests use the cluster of the environment variables. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { format } from "node:util";
import { WebSocket } from "ws";
import { Client, type Held, type Job } from "@coterie/client";

const LEASE_MS = 2500;
const HANDLERS = Array.from({ length: 20 }, (_, at) => at);
const patient = { timeoutMs: 120_000, session: { ttlMs: LEASE_MS } };

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

async function until(condition: () => unknown): Promise<void> {
  while (!(await condition())) await setTimeout(20);
}

async function isEmpty(client: Client, tube: string): Promise<boolean> {
  return (await client.call("listJobs", { tube })).jobs.length === 0;
}

const beginnings: Record<string, (() => Promise<unknown>) | undefined> = {
  "at once": undefined,
  "after a microtask": () => Promise.resolve(),
  "after a timer": () => setTimeout(1),
};

for (const [when, begin] of Object.entries(beginnings)) {
  test(`each job runs once if twenty handlers block ${when}`, async () => {
    await using client = new Client(patient);
    const [tube, tokens] = [`blocking-${when.length}`, [] as number[]];
    await client.putMany(tube, HANDLERS, { ttrMs: LEASE_MS });
    let runs = 0;
    async function handle(job: Job): Promise<void> {
      runs++;
      if (begin) await begin();
      block(LEASE_MS / 5);
      tokens.push(job.token);
    }
    await using _ = client.worker(tube, handle, { concurrency: 20 });
    await until(async () => runs > 20 || (await isEmpty(client, tube)));
    assert.deepEqual([runs, tokens.length], [20, 20]);
  });
}

test("the time limit counts for each handler of a turn, also for the jobs of a reserve that has waited", async () => {
  await using client = new Client(patient);
  const tokens: number[] = [];
  const handle = (job: Job) => (block(LEASE_MS / 5), tokens.push(job.token));
  await using _ = client.worker("blocking-limit", handle, { concurrency: 20, maxRunMs: LEASE_MS });
  await setTimeout(LEASE_MS / 2);
  await client.putMany("blocking-limit", HANDLERS, { ttrMs: LEASE_MS, retry: { maxFailures: 1 } });
  await until(async () => {
    const { jobs } = await client.call("listJobs", { tube: "blocking-limit" });
    return jobs.every(({ state }) => state === "failed");
  });
  assert.deepEqual([tokens.length, await isEmpty(client, "blocking-limit")], [20, true]);
});

test("twenty handlers that block keep their locks", async () => {
  await using client = new Client(patient);
  await Promise.all(
    HANDLERS.map(async (at) => {
      await using lock = await client.lock(`blocking/${at}`);
      await setTimeout(1);
      block(LEASE_MS / 5);
      assert.ok(lock.token > 0);
    }),
  );
});

test("timers and stops get their turn between handlers that block at once", async () => {
  await using client = new Client(patient);
  await client.putMany("blocking-stop", HANDLERS);
  let runs = 0;
  function handle(): void {
    if (++runs === 1) void setTimeout(1).then(() => worker.stop());
    block(200);
  }
  const worker = client.worker("blocking-stop", handle, { concurrency: 20 });
  await worker.done;
  assert.equal(runs, 1);
});

test("the revocation of one lock during a block leaves the other locks", async () => {
  await using client = new Client(patient);
  const [revoked, kept] = [await client.lock("blocking-revoked"), await client.lock("blocking-kept")];
  const revoke = `const client = new (require("@coterie/client").Client)();
    client.call("revokeLock", { name: "blocking-revoked", reason: "deploy" }).then(() => client.close())`;
  execFileSync(process.execPath, ["-e", revoke]);
  block(2 * LEASE_MS);
  assert.throws(() => revoked.token, /was revoked \(deploy\)/);
  await kept.release();
  await assert.rejects(revoked.release(), /was revoked/);
});

test("a runner keeps its tasks while its handlers block", async () => {
  await using client = new Client(patient);
  await client.putTasks(
    "blocking",
    HANDLERS.map((at) => ({ id: String(at) })),
  );
  const tokens: number[] = [];
  let runs = 0;
  async function handle(task: Held): Promise<void> {
    runs++;
    await setTimeout(1);
    block(LEASE_MS / 5);
    tokens.push(task.token);
  }
  await using _ = client.runner("blocking", handle, { concurrency: 20, ttlMs: LEASE_MS });
  await until(() => runs > 20 || tokens.length === 20);
  assert.equal(runs, 20);
});

test("a leader that blocks loses its leadership", async () => {
  await using client = new Client({ ...patient, onError() {} });
  const leader = await new Promise<Held>((onLed) => {
    const lead = (held: Held) => (block(1.5 * LEASE_MS), onLed(held));
    client.election("blocking", lead, { ttlMs: LEASE_MS });
  });
  assert.throws(() => leader.token, /the event loop was blocked/);
});

for (const ending of ["returns", "throws"]) {
  test(`a handler that blocks beyond maxRunMs and its TTR, and ${ending}, is reported`, async () => {
    const [tube, reports] = [`blocks-${ending}`, [] as string[]];
    await using client = new Client({ ...patient, onError: (error) => reports.push(format(error)) });
    await client.put(tube, "a", { ttrMs: 1000, retry: { delayMs: 1 } });
    function handle(job: Job): unknown {
      if (job.attempt === 1) block(3000);
      return ending === "returns" || job.token;
    }
    await using _ = client.worker(tube, handle, { maxRunMs: 500 });
    await until(() => isEmpty(client, tube));
    assert.match(reports.join(), ending === "returns" ? /cannot end job/ : /the event loop was blocked/);
  });
}

test("a response that arrives while the event loop is blocked does not count as late", async (t) => {
  await using client = new Client(patient);
  await client.call("listTubes", {});
  const { mock: sent } = t.mock.method(WebSocket.prototype, "send");
  const put = client.put("blocked-loop", 1);
  while (sent.callCount() === 0) await new Promise(setImmediate);
  // An attempt has 5 s.
  block(5500);
  await put;
  assert.equal(sent.callCount(), 1);
});
