import { CoterieError, isProblem, isRefusal, UnavailableError } from "../errors.js";
import type { Operation } from "../operations.js";
import { ownError, Scope } from "../signals.js";
import { now, toDuration } from "../time.js";
import type { Connection, Result } from "./connection.js";
import { OUTCOME_MS, slots } from "./slots.js";

/** Networks close connections that are silent for long, so a long wait is split into polls. */
export const POLL_MS = 20_000;
/** A response may be this much later than the end of the wait. */
export const LATE_MS = 500;

/** An operation that waits on its connection, and has no number: a reserve. */
export interface Wait<Body> {
  /** Return the operation with this `wait`. */
  operation(wait: string | undefined): Operation<Body>;
  /** When the wait is over. */
  until: number;
  signal: Scope;
  /**
   * Receives the outcome of a poll that was cancelled, or has failed but may have been granted. It must use or
   * release the grant.
   */
  onAbandoned(outcome: Promise<Result<Body>>): void;
}

/** Send one poll of a wait. */
export async function poll<Body>(connection: Connection, wait: Wait<Body>): Promise<Result<Body>> {
  const leftMs = Math.max(0, wait.until - now());
  const operation = wait.operation(leftMs > 0 ? toDuration(Math.min(leftMs, POLL_MS)) : undefined);
  const slot = slots.take(leftMs + connection.timeoutMs + OUTCOME_MS);
  const idempotencyKey = slot.nextKey();
  let outcome: Promise<Result<Body>> | undefined;
  let firstSentAt: number | undefined;
  const onSent = () => (firstSentAt ??= now());

  /** Return the outcome without waiting again. If the poll has none yet, this decides it for all its copies. */
  const findOutcome = async (signal?: Scope): Promise<Result<Body>> => {
    // The worker waits for this outcome, so an invalid token must end the search, and then the worker.
    const options = { idempotencyKey, insists: false };
    for (;;) {
      try {
        return await connection.persist(wait.operation(undefined), { ...options, signal });
      } catch (error) {
        if (!isProblem(error, "idempotency_key_reused")) throw error;
      }
      // The poll has an outcome, or is still in the queue. In that case, cancelling the repeat removes it.
      using repeat = new Scope(signal).abortAfter(2 * LATE_MS);
      try {
        return await connection.persist(operation, { ...options, signal: repeat });
      } catch (error) {
        if (error !== repeat.reason || signal?.aborted) throw error;
      }
    }
  };

  try {
    // After a failover, a repeat waits for the whole time again, so it has to be cut short.
    using scope = new Scope(wait.signal).abortAfter(leftMs > 0 ? leftMs + LATE_MS : Infinity);
    try {
      const timeoutMs = connection.timeoutMs + leftMs;
      return await connection.send(operation, { idempotencyKey, timeoutMs, signal: scope, onSent });
    } catch (error) {
      if (error !== scope.reason || wait.signal.aborted) throw error;
    }
    const startedAt = onSent();
    const unavailable = () => new UnavailableError(`${operation.call} has no response`, { definite: false });
    using search = new Scope(wait.signal).abortAfter(connection.timeoutMs, unavailable);
    return { ...(await findOutcome(search)), firstSentAt: startedAt };
  } catch (error) {
    const own = ownError(error, wait.signal);
    const isKnown = isRefusal(own) || (own instanceof CoterieError && own.definite);
    if (firstSentAt !== undefined && !isKnown) wait.onAbandoned((outcome = findOutcome()));
    throw error;
  } finally {
    void Promise.allSettled([outcome]).then(() => slot[Symbol.dispose]());
  }
}
