import type { Reservation, Reserved } from "../api.js";
import { isError, isProblem, PermanentError, stackOf } from "../errors.js";
import { type Held, Hold, intervalMs, Lease } from "../lease.js";
import { fromPayload, type Operation, operation, toPayload } from "../operations.js";
import { CLEAN_UP_MS, type Result } from "../rpc/connection.js";
import { poll } from "../rpc/waits.js";
import { abortable, onAbort, Scope, settled, sleep } from "../signals.js";
import { now } from "../time.js";
import { ownTurn } from "../turns.js";
import { attemptError, type Attempts, type Outcome } from "./attempts.js";
import { masked } from "./credentials.js";
import { Deletes } from "./deletes.js";
import { type PartOptions, Parts } from "./parts.js";
import { type Handler, HANDOVER_DELAY, type ServiceLoop } from "./service.js";

const WAIT_MS = 10_000;
const RESERVE_MAX = 100;
const MARGIN_MAX_MS = 5000;
/** A result has at most 16 KiB, and a byte can take six characters in JSON. */
const RESULT_JSON_MAX = 6 * 16 * 1024 + 1024;
const TRACEBACK_LENGTH_MAX = 4000;
/** Makes the name of a worker unique in a browser, and in a container, where each start has the same small process id. */
const START = `#${Math.random().toString(36).slice(2, 8)}`;

/** An attempt at a job. Its reservation is renewed while the handler runs. */
export interface Job<Body = unknown> extends Held {
  readonly id: number;
  readonly tube: string;
  /** What the job does. */
  readonly name: string | null;
  readonly body: Body;
  readonly key: string | null;
  readonly group: string | null;
  /** When the job was put. */
  readonly createdAt: Date;
  /** Its date, the time of its schedule, or the end of its first delay. A retry does not change it. */
  readonly dueAt: Date;
  /** Counts from 1. */
  readonly attempt: number;
  /** The number of earlier attempts that have failed, and count towards `maxFailures`. */
  readonly failures: number;
  /** The job is given up after this many failures; 0 means no limit. */
  readonly maxFailures: number;
  /**
   * True once the worker knows that a client has cancelled the job with `running`. `signal` is then aborted. The job is
   * done if the handler still returns, and cancelled if it throws.
   */
  readonly cancelRequested: boolean;
  /**
   * Add a part for each body. The parts start when the handler has returned, and the job is done when they are.
   *
   * This waits through outages, until `signal` is aborted. After an error, some of the parts may be missing. The
   * attempt then fails even if the handler returns, and no part starts.
   */
  putParts(tube: string, bodies: readonly unknown[], options?: PartOptions): Promise<void>;
}

/** Reserve jobs whenever there is free capacity, and call the handler with each. */
export async function work<Body>(
  loop: ServiceLoop,
  tubes: string[],
  handler: Handler<Job<Body>>,
  attempts: Attempts,
): Promise<void> {
  const { connection } = loop;
  const running = new Map<Reservation, Promise<void>>();
  /** The reservations of those whose handlers have succeeded. */
  const deleting = new Set<Reservation>();
  /** The requests that end attempts. In an outage, they go on while new handlers run. */
  const ends = new Set<Promise<unknown>>();
  const deletes = new Deletes(connection);
  const { processName = "page" } = connection.platform;
  const worker = /:\d{4,}$/.test(processName) ? processName : processName + START;
  /** Settled when the jobs of a reserve without a response are started or released. */
  let late: Promise<unknown> | undefined;

  async function reserve(signal: Scope): Promise<void> {
    // The jobs of a late response need the free capacity.
    if (late) await abortable(late, signal);
    late = undefined;
    // Short jobs end first, so that their deletes share a log entry with this reserve.
    await deletes.endOfTurn();
    // As many deletes as handlers may be in progress.
    const busy = running.size - Math.min(deleting.size, attempts.free(0));
    const limit = Math.min(attempts.free(busy), RESERVE_MAX);
    if (limit === 0) return attempts.ended.sleep(Infinity, signal);
    try {
      const { body, firstSentAt } = await poll(connection, {
        operation: (wait) => operation("reserveFromTubes", { tubes, limit, wait, worker }),
        until: now() + WAIT_MS,
        signal,
        onAbandoned: (outcome) => {
          late = connection.cleanUp(`find the jobs of ${loop.subject}`, startLate(outcome));
        },
      });
      start(body.jobs, firstSentAt);
    } catch (error) {
      if (!isProblem(error, "withdrawn", "grant_ended")) throw error;
    }
  }

  /** A handler may block the event loop, so all jobs get their leases first. */
  function start(reservations: Reservation[], sentAt: number): void {
    const cancels = reservations.map(() => new Scope());
    const leases = Promise.all(reservations.map((each, at) => leaseOf(each, sentAt, cancels[at]!)));
    reservations.forEach((reservation, at) => {
      const attempt = leases.then((all) => process(reservation, all[at], cancels[at]!));
      const onEnded = () => {
        running.delete(reservation);
        deleting.delete(reservation);
        attempts.ended.wake();
      };
      running.set(reservation, attempt.finally(onEnded));
    });
  }

  /** These jobs count for the rate of their tube. After a release, they might wait for a whole period. */
  async function startLate(outcome: Promise<Result<Reserved>>): Promise<void> {
    const { jobs } = (await outcome).body;
    if (!loop.stopping.aborted) return start(jobs, -Infinity);
    await Promise.allSettled(
      jobs.map(({ job, token }) => connection.persist(operation("releaseJob", { job, token }))),
    );
  }

  async function process(reservation: Reservation, lease: Lease | undefined, cancel: Scope): Promise<void> {
    const { job: id, tube, token, name, key, attempt, failures, max_failures: maxFailures } = reservation;
    const subject = `job ${id} of "${tube}"`;
    let outcome: Outcome = { is: "postponed" };
    if (lease) {
      const hold = new Hold(lease, subject, [token]);
      let parts: Parts | undefined;
      const job: Job<Body> = hold.expose({
        id,
        tube,
        name,
        body: fromPayload(reservation.body) as Body,
        key,
        group: reservation.group ?? null,
        createdAt: new Date(reservation.created_at_ms),
        dueAt: new Date(reservation.due_at_ms),
        attempt,
        failures,
        maxFailures,
        get cancelRequested() {
          return cancel.aborted;
        },
        putParts: (...args: Parameters<Job["putParts"]>) =>
          (parts ??= new Parts(connection, id, hold)).put(...args),
      });
      const handleWithParts = async () => {
        const result = await handler(job);
        // A call that the handler has not awaited can be followed by another one.
        for (let added; added !== parts?.added;) await (added = parts?.added);
        return result;
      };
      const ended = new Scope();
      onAbort(lease.ended, () => void (ended.aborted || renewAfterLoss(reservation, ended, cancel)));
      await ownTurn(connection.platform);
      outcome = await attempts.run(loop, hold, handleWithParts, job, { cancel });
      ended.abort();
      // The release of a cancelled job ignores its delay, and would free its group at once. So let it expire.
      if (outcome.is === "running" && cancel.aborted) return lease.lose("the client is closed");
      if (outcome.is === "done") {
        deleting.add(reservation);
        attempts.ended.wake();
      } else if (outcome.is === "failed") {
        const isLast =
          outcome.error instanceof PermanentError || (maxFailures > 0 && failures + 1 >= maxFailures);
        connection.report(`${subject} ${isLast ? "has failed" : "is retrying"}`, outcome.error);
      } else if (lease.wasBlocked) connection.report(`${subject} runs again`, lease.ended.reason);
    }
    const ended = finish(subject, reservation, outcome)
      .catch((error: unknown) => connection.report(`cannot end ${subject}; it may run again`, error))
      .finally(() => {
        lease?.lose("the attempt has ended");
        ends.delete(ended);
      });
    ends.add(ended);
    await settled(connection.cleanUp(`finish ${subject}`, ended), CLEAN_UP_MS);
  }

  /**
   * Return the lease of a job, unless its handler must not start. A later cancel of the job aborts `cancel`.
   * If the reserve has waited, it is unknown when the reservation began, and only a renewal makes it usable.
   */
  async function leaseOf(
    { job, token, ttr_ms: ttlMs }: Reservation,
    sentAt: number,
    cancel: Scope,
  ): Promise<Lease | undefined> {
    const renewal = () => operation("touchJob", { job, token });
    if (now() - sentAt >= intervalMs(ttlMs)) {
      try {
        const touched = await connection.send(renewal(), { signal: loop.stopping });
        if (touched.body.cancel_requested) return undefined;
        [ttlMs, sentAt] = [touched.body.expires_in_ms, touched.sentAt];
      } catch (error) {
        if (!loop.stopping.aborted) connection.report(`job ${job} is skipped`, error);
        return undefined;
      }
    }
    return new Lease(connection, {
      subject: "the reservation",
      ttlMs,
      sentAt,
      marginMaxMs: MARGIN_MAX_MS,
      standbyMs: attempts.standbyMs,
      renewal,
      onRenewed: (touched) => touched.cancel_requested && cancel.abort(),
    });
  }

  /**
   * Renew a job until its handler has ended, or the cluster refuses. The lease stays lost. A handler may ignore its
   * signal, and outlast an outage. Its job would then expire, and run again beside it.
   */
  async function renewAfterLoss(
    { job, token, ttr_ms }: Reservation,
    ended: Scope,
    cancel: Scope,
  ): Promise<void> {
    using signal = new Scope(ended, connection.closed);
    try {
      for (;;) {
        await sleep(intervalMs(ttr_ms), signal);
        signal.throwIfAborted();
        const { body } = await connection.persist(operation("touchJob", { job, token }), { signal });
        if (body.cancel_requested) cancel.abort();
      }
    } catch {
      // The report of the outcome shows whether the job was still reserved.
    }
  }

  /** Return the report of a job that is not done. The tube decides what follows from a failure. */
  function endOf(
    { job, token }: Reservation,
    outcome: Exclude<Outcome, { is: "done" }>,
    traceback?: string,
  ): Operation {
    if (outcome.is === "postponed") return operation("releaseJob", { job, token, delay: outcome.delay });
    if (outcome.is === "running") {
      const error = outcome.error && attemptError(outcome.error, connection, worker);
      return operation("releaseJob", { job, token, error, delay: HANDOVER_DELAY });
    }
    const request = { job, token, error: attemptError(outcome.error, connection, worker), traceback };
    return operation(outcome.error instanceof PermanentError ? "failJob" : "releaseJob", request);
  }

  /** Return the end with the result of a kept job, or with the traceback of a failure. */
  function detailedEndOf(reservation: Reservation, outcome: Outcome): Operation | undefined {
    const { job, token, keep_ms: keepMs } = reservation;
    if (outcome.is === "failed" && isError(outcome.error))
      return endOf(
        reservation,
        outcome,
        masked(stackOf(outcome.error), connection).slice(0, TRACEBACK_LENGTH_MAX).toWellFormed(),
      );
    if (outcome.is !== "done" || !keepMs || outcome.result === undefined) return undefined;
    try {
      const end = operation("deleteJob", { job, token, result: toPayload(outcome.result) });
      if (end.body && end.body.length > RESULT_JSON_MAX) throw new RangeError("it is too large");
      return end;
    } catch (error) {
      connection.report(`job ${job} is done, but its result cannot be stored`, error);
      return undefined;
    }
  }

  /** End an attempt, if necessary without its details: finished work must not be repeated. */
  async function finish(subject: string, reservation: Reservation, outcome: Outcome): Promise<unknown> {
    const detailed = detailedEndOf(reservation, outcome);
    try {
      if (detailed) return await deletes.endOfTurn().then(() => connection.persist(detailed));
    } catch (error) {
      if (!isProblem(error, "bad_request", "too_large")) throw error;
      connection.report(`the result or the traceback of ${subject} cannot be stored`, error);
    }
    return outcome.is === "done"
      ? deletes.delete(reservation)
      : connection.persist(endOf(reservation, outcome));
  }

  await loop.repeat(reserve);
  await Promise.all(running.values());
  await Promise.allSettled(ends);
}
