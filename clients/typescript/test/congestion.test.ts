/** An overload ends with its cause. The drill `overload-ends` shows that on real nodes. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { operation } from "../src/operations.js";
import { Window } from "../src/rpc/window.js";
import { abortable, Scope } from "../src/signals.js";

test("half of the capacity is served again after an overload", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  t.mock.method(performance, "now", () => Date.now());
  const [channel, put] = [{}, operation("putJob", { tube: "mail", body: 1 })];
  const window = new Window(() => channel);
  // The node serves 200 calls a second, also those that were given up.
  const atNode: (() => void)[] = [];

  async function succeeds(tries: number): Promise<boolean> {
    using signal = new Scope().abortAfter(500);
    try {
      const place = await window.enter(put, 10_000, signal, 1);
      const response = new Promise<void>((resolve) => atNode.push(resolve));
      await abortable(response, signal).finally(() => window.leave(place, !signal.aborted));
      return true;
    } catch {
      return tries > 1 && succeeds(tries - 1);
    }
  }

  async function offer(perTick: number, seconds: number): Promise<{ calls: Promise<boolean>[] }> {
    const calls = [];
    for (let tick = 0; tick < 100 * seconds; tick++) {
      calls.push(...Array.from({ length: perTick }, () => succeeds(3)));
      for (const respond of atNode.splice(0, 2)) respond();
      t.mock.timers.tick(10);
      await new Promise(setImmediate);
    }
    return { calls };
  }

  await offer(6, 3);
  await offer(1, 4);
  const after = await offer(1, 1);
  await offer(1, 2);
  assert.equal((await Promise.all(after.calls)).filter(Boolean).length, 100);
});
