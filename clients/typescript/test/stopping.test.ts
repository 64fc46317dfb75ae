/** The ways to stop a handler, with a simulated clock. The conformance suite checks what the cluster then gets. */

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { PermanentError } from "../src/errors.js";
import { Hold } from "../src/lease.js";
import { createPlatform } from "../src/platform/node.js";
import { Connection } from "../src/rpc/connection.js";
import { Attempts, type Outcome } from "../src/services/attempts.js";
import { ServiceLoop } from "../src/services/service.js";
import { Scope } from "../src/signals.js";

const LIMIT_MS = 3_600_000;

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
