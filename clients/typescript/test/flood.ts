// The modes `patient` and `impatient` of clients/go/internal/flood, with the TypeScript client.

import { setTimeout as sleep } from "node:timers/promises";

import { Client, CoterieError } from "@coterie/client";

const ARREARS_MAX_MS = 100;

const clients = Array.from({ length: 8 }, () => new Client({ onError: () => {} }));
const outcomes = { done: 0, refused: 0, unknown: 0 };
let jobs = 0;

async function put(client: Client, isPatient: boolean): Promise<void> {
  let outcome: keyof typeof outcomes = "unknown";
  for (let tries = isPatient ? 1 : 3; tries > 0 && outcome !== "done"; tries--) {
    const key = String(jobs++ % 1000);
    const signal = isPatient ? undefined : AbortSignal.timeout(500);
    try {
      const tube = isPatient ? `flood-${key.slice(-2)}` : "flood";
      await client.put(tube, "x".repeat(100), { key, replace: true, delayMs: 86_400_000, signal });
      outcome = "done";
    } catch (error) {
      outcome = error instanceof CoterieError && error.definite ? "refused" : "unknown";
    }
  }
  outcomes[outcome]++;
}

async function repeat(client: Client): Promise<never> {
  for (;;) await put(client, true);
}

async function offer(rate: number, seconds: number): Promise<void> {
  let due = performance.now();
  for (let started = 0, end = due + 1000 * seconds; performance.now() < end; await sleep(5)) {
    const now = performance.now();
    // A process without CPU time would start the calls of a phase long after its end.
    for (due = Math.max(due, now - ARREARS_MAX_MS); due < now; due += 1000 / rate)
      void put(clients[started++ % clients.length]!, false);
  }
}

async function report(): Promise<never> {
  for (let second = performance.now() + 1000; ; second += 1000) {
    await sleep(Math.max(0, second - performance.now()));
    console.log(Object.values(outcomes).join(" "));
    outcomes.done = outcomes.refused = outcomes.unknown = 0;
  }
}

const [mode, ...phases] = process.argv.slice(2);
void report();
if (mode === "patient") for (let at = 0; at < 256; at++) void repeat(clients[at % clients.length]!);
for (let at = 0; at < phases.length; at += 2) await offer(Number(phases[at]), Number(phases[at + 1]));
