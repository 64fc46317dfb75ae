/** The ways to stop a handler, with a simulated clock. The conformance suite checks what the cluster then gets. */

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { PermanentError } from "../src/errors.js";
import { Client, type Job } from "../src/index.js";
import { Hold } from "../src/lease.js";
import type { Operation } from "../src/operations.js";
import { createPlatform } from "../src/platform/node.js";
import { Connection } from "../src/rpc/connection.js";
import { Attempts, type Outcome } from "../src/services/attempts.js";
import { ServiceLoop } from "../src/services/service.js";
import { Scope } from "../src/signals.js";
import { now } from "../src/time.js";

const LIMIT_MS = 3_600_000;
// The tests may run in a pod.
delete process.env.KUBERNETES_SERVICE_HOST;

/** Start a service whose attempts the test begins. */
function setUp(t: TestContext) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const [stop, lease] = [new AbortController(), new Scope()];
  const report = t.mock.fn();
  const connection = new Connection(createPlatform({}), 10_000, report);
  const loop = new ServiceLoop(
    connection,
    "the worker",
    { signal: stop.signal },
    () => new Promise(() => {}),
  );
  const done = loop.done.catch(String);
  const pass = async (...steps: number[]) => {
    for (const ms of steps) {
      t.mock.timers.tick(ms);
      await new Promise(setImmediate);
    }
  };
  const begin = (end: () => unknown, mayBeEndless = false) => {
    const hold = new Hold({ ended: lease, isHeld: () => !lease.aborted }, "job 1");
    const attempts = new Attempts({ maxRunMs: LIMIT_MS });
    const attempt: { hold: Hold; attempts: Attempts; resume?: () => void; outcome?: Outcome } = {
      hold,
      attempts,
    };
    const handler = () => new Promise<void>((resume) => (attempt.resume = resume)).then(end);
    void attempt.attempts
      .run(loop, hold, handler, null, { mayBeEndless })
      .then((outcome) => (attempt.outcome = outcome));
    return attempt;
  };
  const events = {
    stop: () => void loop.stop({ graceMs: 0 }),
    signal: () => stop.abort(),
    limit: () => pass(LIMIT_MS),
    loss: () => lease.abort(),
  };
  return { loop, done, pass, begin, events, report };
}

const EVENTS = ["stop", "signal", "limit", "loss"] as const;

for (const [kind, end, afterLimit, otherwise] of [
  ["returns", () => {}, "done", "done"],
  ["is endless", () => {}, "failed", "postponed"],
  ["throws", () => assert.fail(), "failed", "postponed"],
  ["gives up", () => Promise.reject(new PermanentError("no such user")), "failed", "failed"],
  [
    "wraps its abort",
    () => Promise.reject(new PermanentError("", { cause: AbortSignal.abort().reason })),
    "failed",
    "postponed",
  ],
  ["hangs", () => new Promise(() => {}), "running", "running"],
] as const) {
  for (const first of EVENTS) {
    for (const second of EVENTS) {
      test(`a handler that ${kind} after ${first} and ${second}`, async (t) => {
        const { loop, done, pass, begin, events } = setUp(t);
        const attempt = begin(end, kind === "is endless");
        for (const event of [first, second]) {
          await events[event]();
          await pass(25_000, 3000);
          assert.ok(attempt.hold.ended.aborted && !attempt.outcome);
        }
        attempt.resume!();
        await Promise.all([loop.close().then(() => loop.connection.close()), pass(0, 3000, 3000), done]);
        const outcome = attempt.outcome!;
        assert.equal(outcome.is, first === "limit" ? afterLimit : otherwise);
        assert.equal(
          Boolean("error" in outcome && outcome.error),
          kind === "gives up" || (first === "limit" && kind !== "returns"),
        );
      });
    }
  }
}

test("a blocked handler lets the others finish", async (t) => {
  const { loop, done, pass, begin } = setUp(t);
  const blocked = begin(() => {});
  await pass(LIMIT_MS);
  const other = begin(() => {});
  await pass(60_000, 10_000);
  assert.ok(loop.stopping.aborted && other.hold.isHeld());
  other.resume!();
  await pass(0, 3000);
  assert.match(String(await done), /restart the process/);
  assert.deepEqual([blocked.outcome, other.outcome?.is], [undefined, "done"]);
});

for (const event of ["stop", "loss"] as const) {
  test(`only the own errors of a handler are reported after a ${event}`, async (t) => {
    const { pass, begin, events, report } = setUp(t);
    const orderly = begin((): void => orderly.hold.ended.throwIfAborted());
    const aborted = begin(() => AbortSignal.abort().throwIfAborted());
    const faulty = begin(() => assert.fail());
    events[event]();
    for (const attempt of [orderly, aborted, faulty]) {
      attempt.resume!();
      await pass(0);
      assert.equal(report.mock.callCount(), attempt === faulty ? 1 : 0);
    }
  });
}

for (const [stopMs, is] of [
  [-1, "postponed"],
  [249, "postponed"],
  [250, "failed"],
] as const) {
  test(`an error is ${is} if a graceful stop comes ${stopMs} ms after it`, async (t) => {
    const { loop, pass, begin, report } = setUp(t);
    const attempt = begin(() => assert.fail());
    if (stopMs < 0) void loop.stop();
    attempt.resume!();
    await pass(0);
    if (stopMs > 0) {
      assert.deepEqual([attempt.outcome, attempt.attempts.free(1)], [undefined, 1]);
      await pass(stopMs);
    }
    void loop.stop();
    await pass(0);
    assert.deepEqual([attempt.outcome?.is, attempt.attempts.free(1)], [is, 0]);
    assert.equal(report.mock.callCount(), is === "postponed" ? 1 : 0);
  });
}

test("the failure of a service excuses no error", async (t) => {
  const { loop, pass, begin } = setUp(t);
  const attempt = begin(() => assert.fail());
  loop.fail(new Error("another handler is blocked"), 25_000);
  attempt.resume!();
  await pass(0, 250);
  assert.equal(attempt.outcome?.is, "failed");
});

/** Stop a worker while it runs a job, whose outcome will get no response. */
async function stoppedWorker(t: TestContext, options: { graceMs?: number } = {}) {
  const { pass } = setUp(t);
  const jobs = [{ job: 17, tube: "mail", token: 1, ttr_ms: 10 * LIMIT_MS }];
  t.mock.method(Connection.prototype, "send", async ({ call }: Operation) => {
    if (!call.endsWith("/touch") && jobs.length === 0) await new Promise(() => {});
    const body = { jobs: jobs.splice(0), expires_in_ms: 10 * LIMIT_MS };
    return { body, sentAt: now(), firstSentAt: now() };
  });
  const reports: string[] = [];
  const client = new Client({ endpoints: "127.0.0.1:1", onError: ({ message }) => reports.push(message) });
  const state: { job?: Job; resume?: () => void; hasEnded?: boolean } = {};
  const handler = (job: Job) => new Promise<void>((resume) => Object.assign(state, { job, resume }));
  const worker = client.worker("mail", handler, options);
  await pass(0, 0, 0);
  void worker.stop().then(() => (state.hasEnded = true));
  return { pass, reports, state, worker };
}

test("a stop waits for a job without a limit, but not for an outage", async (t) => {
  const { pass, reports, state } = await stoppedWorker(t);
  await pass(5000, LIMIT_MS, 3000);
  assert.deepEqual([state.job?.signal.aborted, state.hasEnded], [false, undefined]);
  assert.match(reports[0]!, /waits for its handlers: job 17 of "mail"/);
  state.resume!();
  await pass(0, 24_000);
  assert.ok(!state.hasEnded);
  await pass(1000, 3000);
  assert.ok(state.hasEnded);
});

for (const limit of ["graceMs", "Kubernetes", "a second stop"]) {
  test(`${limit} limits a stop`, async (t) => {
    if (limit === "Kubernetes") process.env.KUBERNETES_SERVICE_HOST = "kubernetes.invalid";
    t.after(() => delete process.env.KUBERNETES_SERVICE_HOST);
    const { pass, state, worker } = await stoppedWorker(t, limit === "graceMs" ? { graceMs: 25_000 } : {});
    if (limit === "a second stop") void worker.stop({ graceMs: 25_000 });
    await pass(24_999);
    assert.equal(state.job?.signal.aborted, false);
    await pass(1);
    assert.equal(state.job?.signal.aborted, true);
  });
}
