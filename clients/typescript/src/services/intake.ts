import type { Reservation, Reserved } from "../api.js";
import { isProblem } from "../errors.js";
import { intervalMs, Lease } from "../lease.js";
import { operation } from "../operations.js";
import { CLEAN_UP_MS, type Result } from "../rpc/connection.js";
import { poll } from "../rpc/waits.js";
import { abortable, Scope, settled } from "../signals.js";
import { now } from "../time.js";
import type { Attempts } from "./attempts.js";
import type { Deletes } from "./deletes.js";
import { Prefetch, type Unstarted } from "./prefetch.js";
import type { ServiceLoop } from "./service.js";

const WAIT_MS = 10_000;
const RESERVE_MAX = 100;
const MARGIN_MAX_MS = 5000;
/** With a backlog, this many deletes are sent together, or one for each slot if that is more. */
const BATCH_MIN = 16;
const BATCHES_UNCONFIRMED_MAX = 4;

/** The worker, as its intake sees it. */
export interface Host {
  loop: ServiceLoop;
  attempts: Attempts;
  deletes: Deletes;
  tubes: string[];
  /** Its name. */
  worker: string;
  prefetch: number;
  /** Run the attempt at a job, and report its outcome. */
  process(job: Unstarted): Promise<void>;
}

/**
 * Decides when to reserve jobs, and when each of them starts.
 *
 * A job occupies a slot until its handler has returned. Until the cluster has confirmed its delete, a crash would repeat
 * it. So the jobs that have started and are unconfirmed have a limit: twice the slots. A worker of short jobs also
 * reserves some ahead. While it gets all that it asks for, it has a *backlog*. Its deletes then wait for each other, and
 * the limit is four times such a batch.
 */
export class Intake {
  readonly prefetch: Prefetch;
  readonly #host: Host;
  readonly #running = new Map<Reservation, Promise<void>>();
  /** The reservations of those whose handlers have succeeded. */
  readonly #deleting = new Set<Reservation>();
  /** The number of those that are not the first attempt at their job. Such a job may kill this process. */
  #repeated = 0;
  /** Settled when the jobs of a reserve without a response are started or released. */
  #late?: Promise<unknown>;
  /** The number of jobs that the last reserve has asked for ahead. */
  #ahead = 0;
  #hasBacklog = false;
  #hasSentBatch = false;
  #willStart = false;

  constructor(host: Host) {
    this.#host = host;
    this.prefetch = new Prefetch(host.loop, host.prefetch);
    host.attempts.onFree = () => this.#wake();
  }

  /** Reserve jobs until the worker stops. Then return those that have not started, and wait for the others. */
  async run(): Promise<void> {
    await this.#host.loop.repeat((signal) => this.#step(signal));
    this.#hasBacklog = false;
    this.#host.deletes.flush();
    this.prefetch.returnAll();
    await Promise.all(this.#running.values());
    // The process may exit as soon as the worker has ended.
    if (this.#ahead > 0 || this.prefetch.returns.size > 0) await settled(this.#returned(), CLEAN_UP_MS);
  }

  /** Free the slot of a job whose delete follows now. */
  onSucceeded(reservation: Reservation, startedAt: number): void {
    const { deletes } = this.#host;
    this.#deleting.add(reservation);
    this.prefetch.countEnd(startedAt);
    // The next job of a group waits for this delete.
    if (this.#hasBacklog && !reservation.group && !this.#repeated)
      deletes.gather(this.#batch, this.#sendBatch);
    else deletes.flush();
    this.#wake();
  }

  /** Send the deletes that wait. Unless a reserve is in progress, the next one shares their log entry. */
  readonly #sendBatch = () => {
    this.#host.deletes.flush();
    this.#hasSentBatch = true;
    this.#host.attempts.ended.wake();
  };

  /** Use any new room in the next turn of the event loop. Otherwise, short handlers would leave no time to send deletes. */
  #wake(): void {
    this.#host.attempts.ended.wake();
    if (this.prefetch.size === 0 || this.#willStart) return;
    this.#willStart = true;
    this.#host.loop.connection.platform.afterTurn(() => {
      this.#willStart = false;
      this.#startWaiting();
    });
  }

  get #batch(): number {
    return Math.max(BATCH_MIN, this.#host.attempts.concurrency);
  }

  /** Return how many jobs may start now. */
  #room(): number {
    const { attempts, loop } = this.#host;
    const isBatching = this.#hasBacklog || this.prefetch.size > 0;
    const most = isBatching ? BATCHES_UNCONFIRMED_MAX * this.#batch : 2 * attempts.concurrency;
    const uncounted = Math.min(this.#deleting.size, most - attempts.concurrency);
    return loop.stopping.aborted ? 0 : attempts.free(this.#running.size - uncounted);
  }

  #startWaiting(): void {
    for (let job; this.#room() > 0 && (job = this.prefetch.take());)
      this.#track(job.reservation, this.#host.process(job));
  }

  /** A handler may block the event loop, so all jobs get their leases first. */
  #start(reservations: Reservation[], sentAt: number): void {
    const jobs = Promise.all(reservations.map((each) => this.#renewedIfDue(each, sentAt)));
    reservations.forEach((each, at) =>
      this.#track(
        each,
        jobs.then((all) => this.#host.process(all[at]!)),
      ),
    );
  }

  #track(reservation: Reservation, attempt: Promise<void>): void {
    const repeated = Number(reservation.attempt > 1);
    this.#repeated += repeated;
    const onEnded = () => {
      this.#repeated -= repeated;
      this.#running.delete(reservation);
      this.#deleting.delete(reservation);
      this.#wake();
    };
    this.#running.set(reservation, attempt.finally(onEnded));
  }

  /** Wait until the jobs of a reserve without a response are found, and each return is confirmed. */
  async #returned(): Promise<void> {
    await this.#late;
    this.#late = undefined;
    while (this.prefetch.returns.size > 0) await Promise.all(this.prefetch.returns);
  }

  async #step(signal: Scope): Promise<void> {
    const { attempts, deletes } = this.#host;
    // Short jobs end first, so that their deletes share a log entry with this reserve.
    const topsUp = this.#hasSentBatch;
    this.#hasSentBatch = false;
    await deletes.endOfTurn();
    this.#startWaiting();
    // The jobs of a late response need the free capacity.
    if (this.#late || this.prefetch.returns.size > 0) return abortable(this.#returned(), signal);
    const limit = Math.min(this.#room(), RESERVE_MAX);
    const ahead = this.#repeated ? 0 : this.prefetch.wanted();
    // Without a backlog, a request only for jobs ahead would most often be an empty log entry.
    if (limit === 0 && !(ahead > 0 && this.#hasBacklog && (topsUp || this.prefetch.size === 0)))
      return attempts.ended.sleep(Infinity, signal);
    this.prefetch.onRequest();
    if (deletes.flush()) await deletes.endOfTurn();
    try {
      await this.#reserve(limit, ahead, signal);
    } catch (error) {
      this.#hasBacklog = false;
      if (ahead > 0 && isProblem(error, "bad_request", "upgrade_not_finished")) this.prefetch.onRefusal();
      else if (!isProblem(error, "withdrawn", "grant_ended")) throw error;
    }
    this.#hasSentBatch = false;
  }

  async #reserve(limit: number, ahead: number, signal: Scope): Promise<void> {
    const { loop, tubes, worker } = this.#host;
    const request = { tubes, limit: limit + ahead, ahead: ahead || undefined, worker };
    this.#ahead = ahead;
    const { body, firstSentAt } = await poll(loop.connection, {
      operation: (wait) => operation("reserveFromTubes", { ...request, wait }),
      until: limit > 0 ? now() + WAIT_MS : 0,
      signal,
      onAbandoned: (outcome) => {
        const found = this.#startLate(outcome, limit, ahead);
        this.#late = loop.connection.cleanUp(`find the jobs of ${loop.subject}`, found);
      },
    });
    this.#hasBacklog = ahead > 0 && body.jobs.length === limit + ahead;
    this.#start(body.jobs.slice(0, limit), firstSentAt);
    const rest = body.jobs.slice(limit);
    if (rest.some((each) => isDue(each, firstSentAt))) this.prefetch.giveBack(rest);
    else this.prefetch.add(rest.map((each) => this.#withLease(each, each.ttr_ms, firstSentAt)));
  }

  /** These jobs count for the rate of their tube. After a release, they might wait for a whole period. */
  async #startLate(outcome: Promise<Result<Reserved>>, limit: number, ahead: number): Promise<void> {
    const { connection, stopping } = this.#host.loop;
    const { jobs } = (await outcome).body;
    if (!stopping.aborted) this.#start(jobs.splice(0, limit), -Infinity);
    if (ahead > 0) return this.prefetch.giveBack(jobs);
    await Promise.allSettled(
      jobs.map(({ job, token }) => connection.persist(operation("releaseJob", { job, token }))),
    );
  }

  /** If the reserve has waited, it is unknown when the reservation began, and only a renewal makes it usable. */
  async #renewedIfDue(reservation: Reservation, sentAt: number): Promise<Unstarted> {
    if (!isDue(reservation, sentAt)) return this.#withLease(reservation, reservation.ttr_ms, sentAt);
    const [{ job, token }, { connection, stopping }] = [reservation, this.#host.loop];
    try {
      const touched = await connection.send(operation("touchJob", { job, token }), { signal: stopping });
      if (!touched.body.cancel_requested)
        return this.#withLease(reservation, touched.body.expires_in_ms, touched.sentAt);
    } catch (error) {
      if (!stopping.aborted) connection.report(`job ${job} is skipped`, error);
    }
    return { reservation, cancel: new Scope() };
  }

  #withLease(reservation: Reservation, ttlMs: number, sentAt: number): Unstarted {
    const [{ job, token }, cancel] = [reservation, new Scope()];
    const lease = new Lease(this.#host.loop.connection, {
      subject: "the reservation",
      ttlMs,
      sentAt,
      marginMaxMs: MARGIN_MAX_MS,
      standbyMs: this.#host.attempts.standbyMs,
      renewal: () => operation("touchJob", { job, token }),
      onRenewed: (touched) => touched.cancel_requested && cancel.abort(),
    });
    return { reservation, lease, cancel };
  }
}

/** Return whether a job needs a renewal, if its reserve was sent at this time. */
function isDue({ ttr_ms }: Reservation, sentAt: number): boolean {
  return now() - sentAt >= intervalMs(ttr_ms);
}
