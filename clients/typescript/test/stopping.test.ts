/** The ways to stop a handler, with a simulated clock. The conformance suite checks what the cluster then gets. */

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { Hold } from "../src/lease.js";
import { createPlatform } from "../src/platform/node.js";
import { Connection } from "../src/rpc/connection.js";
import { Attempts, type Outcome } from "../src/services/attempts.js";
import { ServiceLoop } from "../src/services/service.js";

const LIMIT_MS = 3_600_000;

/** Start a service whose attempts the test begins. */
function setUp(t: TestContext) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const [stop, lease] = [new AbortController(), new AbortController()];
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
    const hold = new Hold({ signal: lease.signal, isHeld: () => !lease.signal.aborted }, "job 1");
    const attempt: { hold: Hold; resume?: () => void; outcome?: Outcome } = { hold };
    const handler = () => new Promise<void>((resume) => (attempt.resume = resume)).then(end);
    void new Attempts({ maxRunMs: LIMIT_MS })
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
          assert.ok(attempt.hold.signal.aborted && !attempt.outcome);
        }
        attempt.resume!();
        await Promise.all([loop.close().then(() => loop.connection.close()), pass(0, 3000, 3000), done]);
        const outcome = attempt.outcome!;
        assert.equal(outcome.is, first === "limit" ? afterLimit : otherwise);
        assert.equal(Boolean("error" in outcome && outcome.error), first === "limit" && kind !== "returns");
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
    const orderly = begin((): void => orderly.hold.signal.throwIfAborted());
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
