/**
 * Renews leases from a worker thread while the event loop is blocked. A handler that blocks is still working, and cannot
 * be interrupted, so it has to keep its grants.
 *
 * Each lease gives the thread its next renewal in advance. The thread sends nothing while the event loop runs.
 */

import { setTimeout } from "node:timers";
import { MessageChannel, type MessagePort, receiveMessageOnPort, Worker } from "node:worker_threads";
import type { ProblemDocument } from "../api.js";
import { CLOCK_CHECK_MS, now } from "../time.js";
import { routeTo } from "./addresses.js";
import { STANDBY_THREAD } from "./standby-thread.js";
import type { ConnectionOptions, Renewed, Standby, StandbyClient, StandbyLease } from "./types.js";

/** Each lease reports a turn of the event loop more often. */
const BLOCKED_MS = CLOCK_CHECK_MS + 50;
const DEFAULT_LIMIT_MS = 300_000;
/** The thread ends after this time without a lease. */
const IDLE_MS = 10_000;
/** The positions of the counters that the thread watches. */
const [TURNS, PROGRESS] = [0, 1];

/** A renewal that has succeeded, or was refused because of a revocation. `now()` of this thread has no meaning in the other one. */
interface Report {
  id: number;
  body: Renewed | ProblemDocument;
  sent: { wallMs: number; monotonicNs: bigint };
}

/** All clients of a process share its event loop, so they also share the thread. */
class Thread {
  static current?: Thread;
  readonly counters = new Int32Array(new SharedArrayBuffer(8));
  readonly leases = new Map<number, StandbyLease>();
  /** Neither side listens to it, so that a message wakes no thread. */
  readonly port: MessagePort;
  readonly #idle = setTimeout(() => this.leases.size === 0 && this.#end(), IDLE_MS).unref();
  #worker?: Worker;

  constructor(onError: (error: unknown) => void) {
    const { port1, port2: port } = new MessageChannel();
    this.port = port1;
    const workerData = {
      port,
      counters: this.counters,
      blockedMs: BLOCKED_MS,
      defaultLimitMs: DEFAULT_LIMIT_MS,
    };
    try {
      // Without the options of the process, which may preload loaders and tracers.
      const options = { eval: true, execArgv: [], env: {}, workerData, transferList: [port] };
      this.#worker = new Worker(STANDBY_THREAD, options).on("error", onError);
      this.#worker.unref();
    } catch (error) {
      port.close();
      onError(error);
    }
  }

  delete(id: number): boolean {
    const wasKnown = this.leases.delete(id);
    if (this.leases.size === 0) this.#idle.refresh();
    return wasKnown;
  }

  collect(): void {
    for (let received; (received = receiveMessageOnPort(this.port));) {
      const { id, body, sent } = received.message as Report;
      const monotonicMs = Number(process.hrtime.bigint() - sent.monotonicNs) / 1e6;
      // Only the wall clock counts the time in which the machine slept.
      const sentAt = now() - Math.max(monotonicMs, Date.now() - sent.wallMs);
      if ("code" in body) this.leases.get(id)?.onRevoked(body);
      else this.leases.get(id)?.onRenewed(body, sentAt);
    }
  }

  #end(): void {
    if (Thread.current === this) Thread.current = undefined;
    void this.#worker?.terminate();
    this.port.close();
  }
}

export function createStandby(client: StandbyClient, tls: ConnectionOptions["tls"]): Standby {
  /** The ids of the leases that the thread has yet to hear of. One message has all changes of a moment. */
  const changed = new Set<number>();
  const onError = (error: unknown) =>
    client.report("cannot renew leases while the event loop is blocked, because a thread has failed", error);
  const count = (counter: number) => Thread.current && Atomics.add(Thread.current.counters, counter, 1);

  function onChanged(id: number): void {
    if (changed.size === 0) queueMicrotask(flush);
    changed.add(id);
  }

  function flush(): void {
    const thread = Thread.current;
    const { endpoints, headers } = client.target();
    const target = { routes: endpoints.map(routeTo), headers, tls };
    const orders = [...changed].map((id) => {
      const lease = thread?.leases.get(id);
      if (!lease) return { id };
      const { call, body } = lease.renewal();
      const { intervalMs, limitMs } = lease;
      return { id, path: call.slice("POST ".length), body, intervalMs, limitMs, target };
    });
    changed.clear();
    thread?.port.postMessage(orders);
  }

  return {
    set(id, lease) {
      (Thread.current ??= new Thread(onError)).leases.set(id, lease);
      count(PROGRESS);
      onChanged(id);
    },
    delete(id) {
      if (Thread.current?.delete(id)) onChanged(id);
    },
    collect: () => Thread.current?.collect(),
    onTurn() {
      count(TURNS);
      count(PROGRESS);
    },
    onProgress: () => count(PROGRESS),
  };
}
