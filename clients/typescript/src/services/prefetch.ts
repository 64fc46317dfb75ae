import type { Reservation } from "../api.js";
import type { Lease } from "../lease.js";
import { operation } from "../operations.js";
import type { Scope } from "../signals.js";
import { after, now } from "../time.js";
import { JOBS_MAX } from "./deletes.js";
import type { ServiceLoop } from "./service.js";

export const PREFETCH_MAX = 100;
const WINDOW_MS = 25;
const WAIT_MS = 50;
/** How long a worker asks for no jobs ahead, after a cluster of an earlier version has refused that. */
const REFUSED_MS = 60_000;

/** A job before its handler is called. */
export interface Unstarted {
  reservation: Reservation;
  /** Missing if its handler must not start. */
  lease?: Lease;
  /** Aborted when a client has cancelled the job. */
  cancel: Scope;
  /** For a job that was reserved ahead: the time until which it may start. */
  until?: number;
}

/**
 * The jobs that a worker has reserved ahead, so that no slot is idle during a commit.
 *
 * One rule sets their number: as many as the short jobs that the worker has finished in the last `WINDOW_MS`. Suppose a
 * slow job follows the short ones. After `WAIT_MS`, the jobs behind it are returned. That is not an attempt.
 */
export class Prefetch {
  /** The returns that the cluster has not confirmed. Until it has, a new job could overtake their jobs. */
  readonly returns = new Set<Promise<unknown>>();
  readonly #loop: ServiceLoop;
  readonly #most: number;
  readonly #waiting: Unstarted[] = [];
  #ends: number[] = [];
  #cancelTimer?: () => void;
  #refusedUntil = -Infinity;
  /** Jobs were returned since the last reserve was sent. */
  #isOvertaken = false;

  constructor(loop: ServiceLoop, most: number) {
    this.#loop = loop;
    this.#most = most;
  }

  get size(): number {
    return this.#waiting.length;
  }

  /** Note that a handler that began at this time has succeeded. */
  countEnd(startedAt: number): void {
    const at = now();
    if (at - startedAt < WINDOW_MS && this.#ends.push(at) > this.#most) this.#ends.shift();
  }

  /** Return how many more jobs to reserve ahead. */
  wanted(): number {
    const at = now();
    while (this.#ends[0]! < at - WINDOW_MS) this.#ends.shift();
    return at < this.#refusedUntil ? 0 : Math.max(0, this.#ends.length - this.size);
  }

  /** Note that a reserve is sent. */
  onRequest(): void {
    this.#isOvertaken = false;
  }

  /** Note that the cluster does not give jobs ahead. */
  onRefusal(): void {
    this.#refusedUntil = now() + REFUSED_MS;
  }

  /** Let jobs of the last reserve wait. If earlier ones were returned in the meantime, return these too. */
  add(jobs: Unstarted[]): void {
    const until = now() + WAIT_MS;
    for (const job of jobs) job.until = until;
    this.#waiting.push(...jobs);
    if (this.#isOvertaken) this.returnAll();
    else if (!this.#cancelTimer) this.#check();
  }

  /** Return the next job. None starts late, not even after a handler has blocked the event loop. */
  take(): Unstarted | undefined {
    if (this.size > 0 && now() >= this.#waiting[0]!.until!) this.returnAll();
    return this.#waiting.shift();
  }

  /** Return all jobs that wait, so that none overtakes another. */
  returnAll(): void {
    this.#cancelTimer?.();
    this.#cancelTimer = undefined;
    const jobs = this.#waiting.splice(0);
    for (const { lease } of jobs) lease?.lose("the job was returned");
    this.giveBack(jobs.map((each) => each.reservation));
  }

  /** Return jobs to their tubes, however long an outage lasts. */
  giveBack(reservations: Reservation[]): void {
    if (reservations.length === 0) return;
    [this.#ends, this.#isOvertaken] = [[], true];
    const { connection, subject } = this.#loop;
    for (const tube of new Set(reservations.map((each) => each.tube))) {
      const jobs = reservations
        .filter((each) => each.tube === tube)
        .map(({ job, token }) => ({ job, token }));
      while (jobs.length > 0) {
        const sent = connection.persist(operation("returnJobs", { tube, jobs: jobs.splice(0, JOBS_MAX) }));
        const returned = connection.cleanUp(`return the jobs of ${subject}`, sent);
        this.returns.add(returned);
        void returned.then(() => this.returns.delete(returned));
      }
    }
  }

  #check(): void {
    const leftMs = (this.#waiting[0]?.until ?? 0) - now();
    if (leftMs > 0) this.#cancelTimer = after(leftMs, () => this.#check());
    else this.returnAll();
  }
}
