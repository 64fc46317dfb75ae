import type { ProblemDocument } from "../api.js";
import {
  ClosedError,
  isClientFailure,
  isError,
  isProblem,
  isRefusal,
  isTemporary,
  LostError,
  messageOf,
  ProblemError,
  UnavailableError,
} from "../errors.js";
import type { Operation } from "../operations.js";
import type { Platform, Standby } from "../platform/types.js";
import { abortable, Scope, settled, type Signal, sleep } from "../signals.js";
import { after, backoffMs, now } from "../time.js";
import type { Link } from "./link.js";
import { Nodes } from "./nodes.js";
import { withUpgradeHint } from "./older-nodes.js";
import { OUTCOME_MS, REPEAT_MAX_MS, slots } from "./slots.js";
import type { Attempt, Reply } from "./transport.js";
import { Window } from "./window.js";

const ATTEMPT_MS = 5000;
/** How long a release or a close delays its caller. It then continues in the background. */
export const CLEAN_UP_MS = 3000;
/** A request that is refused after this time has waited in the queue of a busy node. */
const QUEUED_MS = 500;
const PAUSE_FIRST_MS = 50;
const PAUSE_MAX_MS = 1000;

export interface CallOptions {
  /** Cancels the call, which then throws the reason of the signal. The operation may still take effect. */
  signal?: AbortSignal;
  /** The time for all attempts, in addition to the `wait` of the operation. Default: that of the client. */
  timeoutMs?: number;
  /** Makes it safe to repeat a write after an error that is not `definite`. Default: a new key for each call. */
  idempotencyKey?: string;
  /** Another access token than that of the client, or the pass of a waiting room. */
  token?: string;
}

export interface SendOptions extends Omit<CallOptions, "signal"> {
  signal?: Signal;
  /** The time for the first attempt, in addition to the `wait` of the operation. */
  attemptMs?: number;
  /** For `persist`: whether to repeat a request whose fixed token is invalid. By default, a write is repeated. */
  insists?: boolean;
  /** Called for each attempt that may take effect. */
  onSent?: () => void;
  /** Called when a node has responded that such an attempt has had no effect. */
  onNoEffect?: () => void;
  isWindowed?: boolean;
}

export interface Result<Body> {
  body: Body;
  index: number | null;
  /** When the attempt that has succeeded was sent. */
  sentAt: number;
  firstSentAt: number;
}

/** Sends operations to a cluster, and repeats them at the next node after a failure. */
export class Connection {
  readonly nodes: Nodes;
  readonly standby?: Standby;
  readonly #closed = new Scope();
  readonly #cleanUps = new Set<Promise<unknown>>();
  readonly #window = new Window(({ body }) => this.nodes.channelFor(body));
  /** Acquires have their own, so that they never wait for puts. */
  readonly acquireWindow = new Window(() => undefined);
  /** Calls at the same time share the token, so that they continue in their order. */
  #token?: Promise<string | undefined>;
  /** The client's token in its last attempt. */
  lastToken?: string;
  /** The client's header in its last call that has succeeded. */
  #lastAuthorization?: string;
  #tokenState?: "accepted" | "refused";
  /** What the function for the token has thrown. Callers get these errors unchanged. */
  readonly #tokenErrors = new WeakSet<Error>();
  /** The number of calls that have succeeded. */
  #served = 0;
  /** The number of first polls in progress. */
  acquires = 0;

  constructor(
    readonly platform: Platform,
    readonly timeoutMs: number,
    /** Receives errors that no caller can catch. */
    readonly report: (message: string, cause: unknown) => void,
  ) {
    this.nodes = new Nodes(platform, this.closed);
    const target = () => this.nodes.target(this.#lastAuthorization);
    this.standby = platform.createStandby?.({ target, report });
  }

  get closed(): Scope {
    return this.#closed;
  }

  /** Record that the cluster has accepted the client's token. */
  onTokenAccepted(): void {
    this.#tokenState = "accepted";
  }

  /**
   * Return whether an error is the refusal or the lack of a token that has worked and can be replaced. Services and
   * watches treat that as an outage, which this reports once.
   */
  awaitsToken(error: unknown): boolean {
    // The token is missing while its file is being rewritten.
    const isRefused = isProblem(error, "access_token_invalid", "access_token_missing");
    if (!isRefused && !(isError(error) && this.#tokenErrors.has(error))) return false;
    if (!this.platform.isTokenReplaceable || !this.#tokenState) return false;
    if (this.#tokenState === "accepted") this.report("waiting for a new access token", error);
    this.#tokenState = "refused";
    return true;
  }

  /** Count the first poll of an acquire until it has ended. */
  countAcquire<Value>(poll: Promise<Value>): Promise<Value> {
    this.acquires++;
    return poll.finally(() => this.acquires--);
  }

  /**
   * Count an acquire that its caller has given up until its release has ended. Otherwise, callers with short deadlines
   * would cause releases faster than they are served.
   */
  async countAbandoned(release: Promise<unknown>): Promise<void> {
    const place = this.acquireWindow.force();
    // A release that is refused for ever must not block all acquires.
    await this.countAcquire(settled(release, this.timeoutMs));
    this.acquireWindow.leave(place, false);
  }

  /** Send a call of the application, after earlier ones if the window is full. */
  async call<Body>(
    operation: Operation<Body>,
    options: SendOptions & { signal: Signal },
    window = this.#window,
  ): Promise<Result<Body>> {
    if (!operation.name || operation.urgent || operation.waitMs > 0) return this.send(operation, options);
    const isWindowed = window === this.#window;
    const send = (timeoutMs: number) => this.send(operation, { ...options, timeoutMs, isWindowed });
    return this.inWindow(operation, options, send, 0, window);
  }

  /** Call `send` with the rest of the timeout when the window has room for an operation; see `Window.enter`. */
  async inWindow<Value>(
    operation: Operation,
    { timeoutMs = this.timeoutMs, signal }: { timeoutMs?: number; signal: Signal },
    send: (timeoutMs: number) => Promise<Value>,
    puts: number,
    window = this.#window,
  ): Promise<Value> {
    const place = await window.enter(operation, timeoutMs, signal, puts);
    let wasServed = true;
    try {
      return await send(place.timeoutMs);
    } catch (error) {
      wasServed = error instanceof ProblemError && (!isTemporary(error) || isProblem(error, "queue_full"));
      throw error;
    } finally {
      window.leave(place, wasServed);
    }
  }

  /** Send an operation until it has a response of the cluster, or until its timeout. */
  async send<Body>(operation: Operation<Body>, options: SendOptions = {}): Promise<Result<Body>> {
    const { call, name, params, body, waitMs, repeatable } = operation;
    const { timeoutMs = this.timeoutMs } = options;
    let { attemptMs = Math.min(ATTEMPT_MS, timeoutMs / 2) } = options;
    using slot = repeatable || options.idempotencyKey ? undefined : slots.take(timeoutMs + waitMs);
    let key = printable("idempotencyKey", options.idempotencyKey, 255) ?? slot?.nextKey();
    const needsOwnToken = !options.token && call.includes(" /v1/");
    const sentAts: number[] = [];
    let definiteErrors = 0;
    let otherClusters = 0;
    let servedAtRefusal = -1;
    /** An attempt is not sent with less time until the deadline. */
    let neededMs = 0;
    let failure: unknown;
    const isDefinite = () => call.startsWith("GET ") || definiteErrors === sentAts.length;
    const unavailable = () => {
      if (isLimit(failure)) return new ProblemError((failure as ProblemError).problem, isDefinite());
      let message = `${call} has failed: ${failure ? messageOf(failure) : "no response in time"}`;
      if (!(failure instanceof ProblemError)) {
        message +=
          `; check that the cluster runs at ${this.platform.endpoints.join(", ")} (the option endpoints, or ` +
          "COTERIE_ENDPOINTS; with TLS, also set COTERIE_CA); for development, start one with: coterie dev";
      }
      return new UnavailableError(message, { definite: isDefinite(), cause: failure });
    };
    const onSent = () => {
      sentAts.push(now());
      if (neededMs > 0) scope.abortAfter(deadline - now(), unavailable);
      options.onSent?.();
    };
    const deadline = now() + timeoutMs + waitMs;
    using scope = new Scope(options.signal, this.closed).abortAfter(timeoutMs + waitMs, unavailable);

    for (let attempts = 1; ; attempts++) {
      const authorization = await abortable(this.authorization(options.token), scope);
      scope.throwIfAborted();
      if (key?.startsWith("~") && !isDefinite() && now() - sentAts[0]! > REPEAT_MAX_MS) throw unavailable();
      if (neededMs > 0 && isDefinite()) {
        if (now() + neededMs > deadline) throw unavailable();
        // Until it is sent: the handshake of a busy node can take seconds.
        scope.abortAfter(deadline - neededMs - now(), unavailable);
      }
      const link = this.nodes.link(authorization, options.isWindowed);
      let reply: Reply | undefined;
      try {
        reply = await this.#attempt(
          link,
          { call, name, params, body, key, authorization },
          attemptMs,
          operation,
          scope,
          onSent,
        );
        throwIfError(reply, operation);
        this.#served++;
        if (needsOwnToken) {
          this.onTokenAccepted();
          this.#lastAuthorization = authorization;
        }
        return {
          body: reply.body as Body,
          index: reply.index,
          sentAt: sentAts.at(-1)!,
          firstSentAt: sentAts[0]!,
        };
      } catch (error) {
        if (!reply) scope.throwIfAborted();
        if (error instanceof RangeError || isClientFailure(error)) throw error;
        failure = error;
      }

      if (needsOwnToken && isRefusal(failure)) this.onTokenAccepted();
      if (isDropped(failure)) throw failure;
      if (isProblem(failure, "still_waiting")) this.#served++;
      if (failure instanceof ProblemError && failure.definite) {
        definiteErrors++;
        options.onNoEffect?.();
      }
      otherClusters = isProblem(failure, "wrong_cluster") ? otherClusters + 1 : 0;
      const isBusy = isProblem(failure, "overloaded") && !operation.urgent;
      const waitedMs = now() - sentAts.at(-1)!;
      const wasQueued = waitedMs >= QUEUED_MS;
      if (isBusy) neededMs = 2 * waitedMs;
      // A node that serves other calls is only busy, and new connections would add to the load.
      if (
        isLimit(failure) ||
        (isBusy && (this.#served > servedAtRefusal || (wasQueued && !this.nodes.allowBusyMove(link))))
      ) {
        servedAtRefusal = this.#served;
        // A repeat that still waits at the deadline would only add load, and make the outcome unknown.
        if (wasQueued && now() + PAUSE_MAX_MS + 2 * waitedMs > deadline) throw unavailable();
        await this.pause(attempts * this.nodes.count, scope, reply?.retryAfterS);
        continue;
      }
      servedAtRefusal = -1; // The next node gets a pause and a repeat, too.
      if (isProblem(failure, "withdrawn") && !options.idempotencyKey) key = slot?.nextKey();
      else if (
        isProblem(failure, "overloaded", "shutting_down") ||
        (otherClusters > 0 && otherClusters < this.nodes.count)
      )
        this.nodes.leave(link);
      else if (failure instanceof ProblemError && ![408, 503, 504].includes(failure.problem.status)) {
        throw isRefusal(failure) ? failure : new ProblemError(failure.problem, isDefinite());
      } else this.nodes.fail(link, failure);

      // Changes of the cluster itself have no idempotency keys.
      if (call.includes(" /v1/cluster/") && !isDefinite()) throw unavailable();
      // All nodes may be slow.
      if (failure instanceof AttemptTimeout) attemptMs *= 1.5;
      await this.pause(attempts, scope, reply?.retryAfterS);
    }
  }

  /** Pause if this failure completes a round of all nodes. */
  async pause(failures: number, signal: Scope, retryAfterS = 0): Promise<void> {
    if (failures % this.nodes.count !== 0) return;
    const pauseMs = backoffMs(failures / this.nodes.count, PAUSE_FIRST_MS, PAUSE_MAX_MS);
    await sleep(Math.max(pauseMs, Math.min(retryAfterS * 1000, PAUSE_MAX_MS)), signal);
  }

  /** Wait until an attempt may be sent, and return its header `authorization`. */
  async authorization(token?: string): Promise<string | undefined> {
    await this.nodes.ready();
    try {
      token ??= this.lastToken = await (this.#token ??= this.#readToken());
    } catch (cause) {
      this.closed.throwIfAborted();
      const error = isError(cause) ? cause : new Error("the function for the token has failed", { cause });
      this.#tokenErrors.add(error);
      throw error;
    }
    token = printable("token", token?.trim() || undefined, 8000);
    return token && `Bearer ${token}`;
  }

  /**
   * Send an operation that other clients wait for, through outages of any length, until `signal` is aborted. It must
   * do no harm if it takes effect twice. All repeats have one key, so they get the outcome of an attempt that took effect.
   */
  async persist<Body>(operation: Operation<Body>, options: SendOptions = {}): Promise<Result<Body>> {
    using scope = new Scope(options.signal, this.closed);
    using slot = operation.repeatable || options.idempotencyKey ? undefined : slots.take(OUTCOME_MS);
    const idempotencyKey = options.idempotencyKey ?? slot?.nextKey();
    for (let failures = 1; ; failures++) {
      try {
        return await this.send(operation, { ...options, idempotencyKey, timeoutMs: Infinity });
      } catch (error) {
        // The reason of the signal can be a temporary error too, and this loop would then never pause.
        scope.throwIfAborted();
        if (isDropped(error)) throw error;
        // Other clients wait for a write, so it is repeated even with a fixed token.
        const insists =
          isProblem(error, "access_token_invalid") && (options.insists ?? !operation.call.startsWith("GET "));
        if (!isTemporary(error) && !this.awaitsToken(error) && !insists) throw error;
      }
      await sleep(backoffMs(failures, PAUSE_FIRST_MS, PAUSE_MAX_MS), scope);
    }
  }

  /** Let work continue in the background, until the connection is closed. The result never rejects. */
  cleanUp(description: string, work: Promise<unknown>): Promise<unknown> {
    const done = work.catch((error: unknown) => {
      // After a refusal or a loss, there is nothing left to clean up.
      const isOver = isRefusal(error) || error instanceof LostError || error instanceof ClosedError;
      if (!isOver) this.report(`cannot ${description}`, error);
    });
    this.#cleanUps.add(done);
    return done.finally(() => this.#cleanUps.delete(done));
  }

  /** Give the work in the background some time, and close all sockets. */
  async close(): Promise<void> {
    const finish = async () => {
      while (this.#cleanUps.size > 0) await Promise.all(this.#cleanUps);
    };
    await settled(finish(), CLEAN_UP_MS);
    this.#closed.abort(new ClosedError("the client is closed"));
    this.platform.close();
  }

  #readToken(): Promise<string | undefined> {
    const result = this.platform.token();
    const token = result && typeof result === "object" ? this.#tokenInTime(result) : Promise.resolve(result);
    // A function that hangs once must not block all later calls.
    const cancelTimer = after(PAUSE_MAX_MS, () => (this.#token = undefined));
    return token.finally(() => {
      cancelTimer();
      this.#token = undefined;
    });
  }

  /** Releases and watches would otherwise wait for ever. A call with the default timeout and no wait ends earlier. */
  async #tokenInTime(token: Promise<string | undefined>): Promise<string | undefined> {
    const late = () => new Error("the function for the token does not return");
    using scope = new Scope(this.closed).abortAfter(this.timeoutMs + PAUSE_MAX_MS, late);
    return await abortable(Promise.resolve(token), scope);
  }

  async #attempt(
    link: Link,
    attempt: Attempt,
    attemptMs: number,
    { waitMs, renews }: Operation,
    signal: Scope,
    onSent: () => void,
  ): Promise<Reply> {
    // A node whose log advances is only busy, and gets more time; for a renewal, only once.
    let extensions = renews ? 1 : Infinity;
    const giveUp = () => {
      const leftMs = link.advancedAt + attemptMs - now();
      if (leftMs > 0 && extensions-- > 0 && link.hasChannelFor(attempt.body))
        cancelTimer = after(leftMs, giveUp);
      // After a handler has blocked the event loop, timers run before the responses that have arrived are read.
      else this.platform.afterTurn(fail);
    };
    let hasEnded = false;
    const fail = () =>
      hasEnded || this.nodes.fail(link, new AttemptTimeout(`${link.endpoint} does not respond`));
    let cancelTimer = after(attemptMs, giveUp);
    const restartTimer = () => {
      cancelTimer();
      cancelTimer = after(attemptMs + waitMs, giveUp);
      onSent();
    };
    const beganAt = now();
    try {
      return await link.send({ ...attempt, onSent: restartTimer }, signal);
    } catch (error) {
      // If all callers give up before the timer fires, the client must still leave a frozen node.
      if (signal.aborted && waitMs === 0 && link.onGivenUp(beganAt) > attemptMs) fail();
      throw error;
    } finally {
      hasEnded = true;
      cancelTimer();
    }
  }
}

class AttemptTimeout extends Error {}

/** Throw a `ProblemError` for an error of the cluster, and a plain one for the response of a proxy. */
export function throwIfError({ status, body }: Reply, operation: Pick<Operation, "call" | "name">): void {
  const isObject = typeof body === "object" && body !== null;
  if (status === 204 || (status >= 200 && status < 300 && isObject)) return;
  if (isObject && "code" in body && "definite" in body)
    throw new ProblemError(withUpgradeHint({ ...body, status } as ProblemDocument, operation));
  throw new Error(`a response with status ${status} is not from a node`);
}

/** Return whether the principal has exceeded its own limits. The cluster is available. */
function isLimit(error: unknown): boolean {
  return isProblem(error, "rate_limited", "share_exceeded", "idempotency_keys_full");
}

/** Return whether the cluster has dropped the outcome of a call, so that no repeat can get it. */
function isDropped(error: unknown): boolean {
  return isProblem(error, "timeout") && error.problem.retryable === false;
}

/** A node closes the channel after an invalid header or key, and all operations on it would fail. */
function printable(name: string, text: string | undefined, lengthMax: number): string | undefined {
  if (text === undefined || (/^[!-~]+$/.test(text) && text.length <= lengthMax)) return text;
  throw new TypeError(`invalid ${name}; expected 1 to ${lengthMax} visible ASCII characters`);
}
