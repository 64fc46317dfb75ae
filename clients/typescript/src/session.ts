import type { ClaimedTicket, LockHeldProblem, TicketClaimed } from "./api.js";
import { isProblem, isRefusal, LostError, messageOf, ProblemError } from "./errors.js";
import type { Held, Hold } from "./lease.js";
import { fromPayload, type Operation, operation, toPayload } from "./operations.js";
import { checkOptions, checkType } from "./options.js";
import { CLEAN_UP_MS } from "./rpc/connection.js";
import { poll } from "./rpc/waits.js";
import { type HoldOptions, type SessionState, tokensOf } from "./session-state.js";
import { abortable, Scope, settled, sleep } from "./signals.js";
import { now } from "./time.js";
import { Turns } from "./turns.js";

/** Even without a wait, a caller waits this long for a request of another caller in its session. */
const LOCAL_WAIT_MS = 1000;
const POLL_INTERVAL_MIN_MS = 100;

/** A lock, units of a semaphore, or a ticket. Release it when the work has stopped, also after a loss. */
export interface Grant extends Held, AsyncDisposable {
  /**
   * Release it. Further calls do nothing. In an outage, this returns after 3 s, and continues in the background.
   *
   * @throws {LostError} if only the release shows that another process has ended the grant
   * @throws {TypeError} if a grant of several units or tickets gets an argument: it has no partial release
   */
  release(): Promise<void>;
}

/** A claimed ticket. */
export interface Ticket {
  readonly ticket: string;
  /** The fencing token of its claim. */
  readonly token: number;
  /** The id of the session that has issued it; empty for a permanent ticket. */
  readonly issuer: string;
  readonly data: unknown;
  readonly labels: Readonly<Record<string, string>>;
}

/** A claim on a ticket, or on several. The members of a ticket are those of the first. */
export interface Claim extends Grant, Ticket {
  readonly tickets: readonly Ticket[];
}

export interface WaitOptions {
  /** How long to wait; 0 only tries. The call then throws the refusal, such as `lock_held`. Default: no limit. */
  waitMs?: number;
  /** Cancels the wait. It has no effect on the grant afterwards. */
  signal?: AbortSignal;
}

export interface QueueOptions extends WaitOptions {
  /** Waiters with smaller numbers are served first. Default: 0. */
  priority?: number;
  /** What it is held for; other clients see it. */
  note?: string;
}

export interface LockOptions extends QueueOptions {
  /** Hold it together with other readers. */
  shared?: boolean;
}

export interface SemaphoreOptions extends QueueOptions {
  /** Default: 1. */
  units?: number;
}

export interface ClaimOptions extends QueueOptions {
  /** Claim only this ticket. Default: the free one whose turn it is. */
  ticket?: string;
  /** Claim only tickets with all these labels. */
  labels?: Record<string, string>;
  /** Claim this number of tickets in one step, all or none. Default: 1. At most 16. */
  count?: number;
}

export interface IssueOptions {
  labels?: Record<string, string>;
  signal?: AbortSignal;
}

/** The requests for one kind of grant. */
interface Kind<Granted> extends HoldOptions {
  subject: string;
  acquire(wait: string | undefined): Operation<Granted>;
  /** `granted` is missing if the grant has ended before its response. */
  release(token: number, granted?: Granted): Promise<unknown>;
}

/** A lock that the session may hold, from its acquire until the outcome of its release is known. */
interface UsedLock {
  shared: boolean;
  /** One for each caller. Readers use the same token. */
  holds: Set<Hold>;
  released: Promise<void>;
  onReleased(): void;
}

/** A session is renewed in the background. Its grants are lost when it ends. Create it with `Client.session`. */
export class Session implements AsyncDisposable {
  readonly #state: SessionState;
  readonly #turns = new Turns();
  readonly #locks = new Map<string, UsedLock>();

  /** @internal */
  constructor(state: SessionState) {
    this.#state = state;
  }

  get id(): string {
    return this.#state.id;
  }

  /** Aborted with a `LostError` or a `ClosedError` when the session has ended. */
  get signal(): AbortSignal {
    this.#state.lease.isHeld();
    return this.#state.lease.signal;
  }

  /** Acquire a lock. Callers in one session exclude each other too, so it is not reentrant. */
  async lock(name: string, options: LockOptions = {}): Promise<Grant> {
    checkOptions("lock", options);
    checkType("name", name, "string");
    if (arguments.length > 2) throw new TypeError("lock takes no callback; use `await using`");
    const { shared = false, priority, note } = options;
    const [session, mode] = [this.id, shared ? "shared" : "exclusive"] as const;
    const kind: Kind<{ token: number }> = {
      subject: `lock "${name}"`,
      acquire: (wait) => operation("acquireLock", { name, session, mode, priority, note, wait }),
      release: (token) => this.#state.release(operation("releaseLock", { name, session, token })),
    };
    const until = deadlineOf(options);
    using scope = new Scope(options.signal, this.signal);

    // The cluster would give the same grant to all callers in a session.
    using local = new Scope(scope.signal);
    const isBlocked = this.#holder(name) && !(shared && this.#locks.get(name)?.shared);
    local.abortAfter(Math.max(until - now(), isBlocked ? 0 : LOCAL_WAIT_MS), () => this.#localRefusal(name));
    using _turn = await this.#turns.take(name, local.signal);
    let used = this.#locks.get(name);
    let hold = shared && used?.shared ? await this.#join(name, scope.signal) : undefined;
    if (!used || !hold) {
      if (used) await abortable(used.released, local.signal);
      used = this.#use(name, shared);
      ({ hold } = await this.#acquire(kind, until, scope.signal, used.onReleased));
      used.holds.add(hold);
    }

    const { holds, onReleased } = used;
    return this.#expose(hold, {}, async (token) => {
      holds.delete(hold);
      if (holds.size === 0) await kind.release(token).finally(onReleased);
    });
  }

  /** Acquire units of a semaphore. Create it first, with the operation `setSemaphore`. */
  async semaphore(name: string, options: SemaphoreOptions = {}): Promise<Grant> {
    checkOptions("semaphore", options);
    const { units, priority, note } = options;
    const session = this.id;
    const kind: Kind<{ token: number }> = {
      subject: `semaphore "${name}"`,
      units,
      acquire: (wait) => operation("acquireSemaphore", { name, session, units, priority, note, wait }),
      release: (token) => this.#state.release(operation("releaseSemaphore", { name, session, token })),
    };
    using scope = new Scope(options.signal, this.signal);
    const { hold } = await this.#acquire(kind, deadlineOf(options), scope.signal);
    return this.#expose(hold, {}, (token) => kind.release(token), units);
  }

  /** Claim a ticket of a resource, or several. The claim is lost when an issuer withdraws its ticket, or ends. */
  async claim(resource: string, options: ClaimOptions = {}): Promise<Claim> {
    checkOptions("claim", options);
    const { ticket, labels, count, priority, note } = options;
    const target = { name: resource, session: this.id };
    const wanted = { ...target, ticket, labels, count, priority, note, another: true };
    const kind: Kind<TicketClaimed> = {
      subject: `ticket of "${resource}"`,
      count,
      acquire: (wait) => operation("claimTicket", { ...wanted, wait }),
      release: async (first, granted) => {
        const known = granted ? (granted.tickets ?? [granted]) : await this.#claimed();
        const releases = tokensOf(first, kind).map((token) => {
          // If the ticket has ended before the response, only the token counts.
          const ticket = known.find((each) => each.token === token)?.ticket ?? resource;
          return this.#state.release(operation("releaseTicket", { ...target, token, ticket }));
        });
        const failures = (await Promise.allSettled(releases)).filter((each) => each.status === "rejected");
        const failure = failures.find(({ reason }) => !isRefusal(reason)) ?? failures[0];
        if (failure) throw failure.reason;
      },
    };
    using scope = new Scope(options.signal, this.signal);
    const { hold, granted } = await this.#acquire(kind, deadlineOf(options), scope.signal);
    const members = { ...ticketOf(granted), tickets: (granted.tickets ?? [granted]).map(ticketOf) };
    return this.#expose(hold, members, (token) => kind.release(token, granted), count);
  }

  /** Return the tickets that the cluster has for this session. */
  async #claimed(): Promise<{ token: number; ticket?: string }[]> {
    const holds = await this.#state.holds((read) => this.#state.release(read));
    return holds.map(({ token, part }) => ({ token, ticket: part?.replace(/^claimed:/, "") }));
  }

  /**
   * Issue a ticket that other sessions can claim. Its release withdraws it. It is lost if another session issues
   * it. To change its data, call the operation `issueTicket`.
   */
  async issue(resource: string, ticket: string, data?: unknown, options: IssueOptions = {}): Promise<Grant> {
    checkOptions("issue", options);
    const target = { name: resource, ticket, session: this.id };
    const kind: Kind<{ token: number }> = {
      subject: `ticket "${ticket}" of "${resource}"`,
      passive: true,
      acquire: () => operation("issueTicket", { ...target, data: toPayload(data), labels: options.labels }),
      release: () => this.#state.release(operation("removeTicket", target)),
    };
    using scope = new Scope(options.signal, this.signal);
    // A release has no token, so it would also withdraw the ticket of a second caller.
    const inUse = () =>
      new RangeError(`session ${this.id} has already issued ${kind.subject}; release it first`);
    using local = new Scope(scope.signal).abortAfter(LOCAL_WAIT_MS, inUse);
    const turn = await this.#turns.take(`${resource}\n${ticket}`, local.signal);
    const onReleased = () => turn[Symbol.dispose]();
    const { hold } = await this.#acquire(kind, now(), scope.signal, onReleased);
    return this.#expose(hold, {}, (token) => kind.release(token).finally(onReleased));
  }

  /** End the session, and release all its grants. In an outage, this returns after 3 s. */
  async close(): Promise<void> {
    await settled(this.#state.close(), CLEAN_UP_MS);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Wait for a grant. After a failure, `onReleased` is called as soon as the session certainly has no such grant. */
  async #acquire<Granted extends { token: number }>(
    kind: Kind<Granted>,
    until: number,
    signal: AbortSignal,
    onReleased?: () => void,
  ): Promise<{ hold: Hold; granted: Granted }> {
    const state = this.#state;
    let cleanUp: Promise<unknown> = Promise.resolve();
    /** Release a grant that no caller gets. One that has ended needs it too, if it was revoked by force. */
    const undo = (outcome: Promise<{ body: Granted }>) => {
      const release = outcome.then(
        ({ body }) => kind.release(body.token, body),
        (error: unknown) =>
          isProblem(error, "grant_ended") ? kind.release(error.problem.token) : Promise.reject(error),
      );
      cleanUp = state.cleanUp(kind.subject, release);
    };
    const pollOnce = async () => {
      const outcome = poll(state.connection, {
        operation: kind.acquire,
        until,
        signal,
        onAbandoned: undo,
        searchSignal: state.closed,
      });
      try {
        const { body: granted } = await outcome;
        const hold = state.hold(kind.subject, granted.token, kind);
        if (hold.isHeld() && !signal.aborted) return { hold, granted };
        state.drop(hold);
      } catch (error) {
        state.onError(error);
        if (!isProblem(error, "grant_ended")) {
          signal.throwIfAborted();
          const isOccupied =
            isProblem(error, "lock_held", "semaphore_full", "no_ticket_free") && now() < until;
          if (isOccupied || isProblem(error, "withdrawn")) return undefined;
          throw error;
        }
      }
      undo(outcome);
      return undefined;
    };

    try {
      for (;;) {
        const nextAt = Math.min(until, now() + POLL_INTERVAL_MIN_MS);
        const acquired = await state.acquiring(pollOnce);
        if (acquired) return acquired;
        await abortable(cleanUp, signal);
        await sleep(nextAt - now(), signal);
      }
    } catch (error) {
      void cleanUp.then(onReleased);
      throw error;
    }
  }

  #expose<Members extends object>(
    hold: Hold,
    members: Members,
    send: (token: number) => Promise<unknown>,
    parts = 1,
  ): Grant & Members {
    let released: Promise<void> | undefined;
    const releaseOnce = async () => {
      const wasHeld = hold.isHeld();
      let refusal: unknown;
      this.#state.drop(hold);
      const sent = send(hold.token);
      sent.catch((error: unknown) => (refusal = error));
      await settled(this.#state.cleanUp(hold.subject, sent), CLEAN_UP_MS);
      if (wasHeld && isRefusal(refusal)) {
        throw new LostError(`${hold.subject} was lost before its release: ${messageOf(refusal)}`, {
          cause: refusal,
        });
      }
    };
    const release = async (part?: unknown) => {
      // With one part, an argument does no harm, and may come from the use as a callback.
      if (part !== undefined && parts > 1)
        throw new TypeError(`release takes no arguments; acquire the ${parts} units or tickets separately`);
      return released ? released.catch(() => {}) : (released = releaseOnce());
    };
    return hold.expose({ ...members, release, [Symbol.asyncDispose]: release });
  }

  #use(name: string, shared: boolean): UsedLock {
    let resolve!: () => void;
    const released = new Promise<void>((each) => (resolve = each));
    const onReleased = () => {
      this.#locks.delete(name);
      resolve();
    };
    const used = { shared, holds: new Set<Hold>(), released, onReleased };
    this.#locks.set(name, used);
    return used;
  }

  #holder(name: string): Hold | undefined {
    const [first] = this.#locks.get(name)?.holds ?? [];
    return first;
  }

  /** Use the grant of other readers, unless a writer waits: it would never get the lock if readers kept joining. */
  async #join(name: string, signal: AbortSignal): Promise<Hold | undefined> {
    const { body } = await this.#state.connection.send(operation("getLock", { name, entries: 1 }), {
      signal,
    });
    const other = this.#holder(name);
    if (body.queue_length > 0 || !other?.isHeld()) return undefined;
    const hold = this.#state.hold(other.subject, other.token);
    this.#locks.get(name)?.holds.add(hold);
    return hold;
  }

  #localRefusal(name: string): ProblemError<LockHeldProblem> {
    const token = this.#holder(name)?.token;
    return new ProblemError({
      type: "urn:coterie:problem:lock_held",
      title: "The lock is held",
      status: 409,
      code: "lock_held",
      detail: `another caller in session ${this.id} ${token ? "holds" : "is acquiring or releasing"} lock "${name}"`,
      definite: true,
      retryable: true,
      name,
      holder: token ? this.id : null,
      holder_token: token ?? null,
      holder_note: null,
      held_for_ms: 0,
      queue_length: 0,
      position: 1,
    });
  }
}

function ticketOf({ ticket, token, issuer, data, labels = {} }: ClaimedTicket): Ticket {
  return { ticket, token, issuer, data: fromPayload(data), labels };
}

export function deadlineOf({ waitMs = Infinity }: WaitOptions): number {
  if (Number.isNaN(waitMs)) throw new RangeError("invalid waitMs: NaN; expected milliseconds");
  return now() + waitMs;
}
