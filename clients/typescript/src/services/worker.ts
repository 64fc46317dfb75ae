import type { Reservation } from "../api.js";
import { isError, isProblem, PermanentError, stackOf } from "../errors.js";
import { type Held, Hold, intervalMs, sharedGetters } from "../lease.js";
import { fromPayload, type Operation, operation, toPayload } from "../operations.js";
import { CLEAN_UP_MS } from "../rpc/connection.js";
import { onAbort, Scope, settled, sleep } from "../signals.js";
import { now } from "../time.js";
import { ownTurn } from "../turns.js";
import { attemptError, type AttemptOptions, type Attempts, type Outcome } from "./attempts.js";
import { masked } from "./credentials.js";
import { Deletes } from "./deletes.js";
import { Intake } from "./intake.js";
import { type PartOptions, Parts } from "./parts.js";
import type { Unstarted } from "./prefetch.js";
import { type Handler, HANDOVER_DELAY, type ServiceLoop } from "./service.js";

/** A result has at most 16 KiB, and a byte can take six characters in JSON. */
const RESULT_JSON_MAX = 6 * 16 * 1024 + 1024;
const TRACEBACK_LENGTH_MAX = 4000;
/** Makes the name of a worker unique in a browser, and in a container, where each start has the same small process id. */
const START = `#${Math.random().toString(36).slice(2, 8)}`;

export interface WorkerOptions extends AttemptOptions {
  /**
   * A worker of jobs that take less than 25 ms reserves up to this many ahead, each for at most 50 ms. With 0, it reserves
   * only jobs that start at once, and a crash repeats fewer of them. Default and maximum: 100.
   */
  prefetch?: number;
}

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

const withCancel = sharedGetters<Scope, Pick<Job, "cancelRequested">>({
  cancelRequested: (cancel) => cancel.aborted,
});

/** Reserve jobs whenever there is free capacity, and call the handler with each. */
export async function work<Body>(
  loop: ServiceLoop,
  tubes: string[],
  handler: Handler<Job<Body>>,
  attempts: Attempts,
  prefetch: number,
): Promise<void> {
  const { connection } = loop;
  /** The requests that end attempts. In an outage, they go on while new handlers run. */
  const ends = new Set<Promise<unknown>>();
  const deletes = new Deletes(connection);
  const { processName = "page" } = connection.platform;
  const worker = /:\d{4,}$/.test(processName) ? processName : processName + START;
  const intake = new Intake({ loop, attempts, deletes, tubes, worker, prefetch, process });

  async function process({ reservation, lease, cancel, until }: Unstarted): Promise<void> {
    const { job: id, tube, token, name, key, attempt, failures, max_failures: maxFailures } = reservation;
    const subject = `job ${id} of "${tube}"`;
    let outcome: Outcome = { is: "postponed" };
    if (lease) {
      const hold = new Hold(lease, subject, [token]);
      let parts: Parts | undefined;
      const members = hold.expose({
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
        putParts: (...args: Parameters<Job["putParts"]>) =>
          (parts ??= new Parts(connection, id, hold)).put(...args),
      });
      const job: Job<Body> = withCancel(members, cancel);
      const handleWithParts = async () => {
        const result = await handler(job);
        // A call that the handler has not awaited can be followed by another one.
        for (let added; added !== parts?.added;) await (added = parts?.added);
        return result;
      };
      const ended = new Scope();
      onAbort(lease.ended, () => void (ended.aborted || renewAfterLoss(reservation, ended, cancel)));
      await ownTurn(connection.platform);
      if (until !== undefined && loop.stopping.aborted) {
        ended.abort();
        lease.lose("the job was returned");
        return intake.prefetch.giveBack([reservation]);
      }
      const startedAt = now();
      outcome = await attempts.run(loop, hold, handleWithParts, job, { cancel });
      ended.abort();
      // The release of a cancelled job ignores its delay, and would free its group at once. So let it expire.
      if (outcome.is === "running" && cancel.aborted) return lease.lose("the client is closed");
      if (outcome.is === "done") intake.onSucceeded(reservation, startedAt);
      else if (outcome.is === "failed") {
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
      const due = () => (outcome.is === "done" ? deletes.due() : deletes.endOfTurn());
      if (detailed) return await due().then(() => connection.persist(detailed));
    } catch (error) {
      if (!isProblem(error, "bad_request", "too_large")) throw error;
      connection.report(`the result or the traceback of ${subject} cannot be stored`, error);
    }
    return outcome.is === "done"
      ? deletes.delete(reservation)
      : connection.persist(endOf(reservation, outcome));
  }

  await intake.run();
  await Promise.allSettled(ends);
}
