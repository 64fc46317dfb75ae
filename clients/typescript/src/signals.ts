import { after } from "./time.js";

// Some browsers lack the symbols that `using` needs.
const symbols: { dispose?: symbol; asyncDispose?: symbol } = Symbol;
symbols.dispose ??= Symbol.for("Symbol.dispose");
symbols.asyncDispose ??= Symbol.for("Symbol.asyncDispose");

/** What ends a wait: a signal of the application, or a scope of this library. */
export type Signal = AbortSignal | Scope;

/**
 * A cheap `AbortController` and its signal in one. It follows other signals and can have a timeout, until it is
 * disposed of.
 *
 * Each request and each job has several scopes. In Node.js, a real signal and an error with a stack trace cost more than
 * the rest of a short job, so a scope makes them only when they are read.
 */
export class Scope implements Disposable {
  readonly #unsubscribes: (() => void)[] = [];
  #callbacks?: Set<() => void>;
  #cancelTimer?: () => void;
  #makeReason?: () => unknown;
  #reason: unknown;
  #signal?: AbortSignal;

  constructor(...parents: (Signal | undefined)[]) {
    for (const parent of parents)
      if (parent) this.#unsubscribes.push(onAbort(parent, () => this.abortWith(() => parent.reason)));
  }

  get aborted(): boolean {
    return this.#makeReason !== undefined;
  }

  get reason(): unknown {
    if (this.#makeReason && this.#reason === undefined) this.#reason = this.#makeReason();
    return this.#reason;
  }

  /** A real signal, for the application or the platform. */
  get signal(): AbortSignal {
    if (this.#signal) return this.#signal;
    const controller = new AbortController();
    this.subscribe(() => controller.abort(this.reason));
    return (this.#signal = controller.signal);
  }

  throwIfAborted(): void {
    if (this.aborted) throw this.reason;
  }

  abort(reason?: unknown): void {
    this.abortWith(() => (reason === undefined ? new Error("aborted") : reason));
  }

  /** Abort it with a reason that is made when it is first read. */
  abortWith(makeReason: () => unknown): void {
    if (this.aborted) return;
    this.#makeReason = makeReason;
    this.#callbacks?.forEach((each) => each());
    this.#callbacks = undefined;
  }

  /** Set or replace the timeout. */
  abortAfter(ms: number, reason: () => unknown = () => new Error("timed out")): this {
    this.#cancelTimer?.();
    this.#cancelTimer = after(ms, () => this.abort(reason()));
    return this;
  }

  /** See {@link onAbort}. */
  subscribe(callback: () => void): () => void {
    if (this.aborted) callback();
    else (this.#callbacks ??= new Set()).add(callback);
    return () => this.#callbacks?.delete(callback);
  }

  [Symbol.dispose](): void {
    this.#cancelTimer?.();
    for (const unsubscribe of this.#unsubscribes) unsubscribe();
  }
}

const scopeOf = new WeakMap<AbortSignal, Scope>();

/** Call a function when a signal is aborted, or now if it is. Return a function that cancels the call. */
export function onAbort(signal: Signal, callback: () => void): () => void {
  if (signal instanceof Scope) return signal.subscribe(callback);
  let scope = scopeOf.get(signal);
  if (!scope) {
    // A signal gets only one listener, because Node.js warns about more than ten.
    const follower = (scope = new Scope());
    scopeOf.set(signal, follower);
    signal.addEventListener("abort", () => follower.abort(signal.reason), { once: true });
  }
  // An earlier listener of the signal may be the caller.
  if (signal.aborted) scope.abort(signal.reason);
  return scope.subscribe(callback);
}

/** Wait for a promise, or throw the reason of the signal when it is aborted. */
export function abortable<T>(promise: Promise<T>, signal: Signal): Promise<T> {
  return new Promise((resolve, reject) => {
    const unsubscribe = onAbort(signal, () => reject(signal.reason));
    promise.then(resolve, reject).finally(unsubscribe);
  });
}

/** Return the error of a call, unless it is the reason of its signal: that can be the error of another call. */
export function ownError(error: unknown, signal: Signal): unknown {
  return error === signal.reason ? undefined : error;
}

/** Wait until the time has passed or one of the signals is aborted. Never throws. */
export async function sleep(ms: number, ...signals: Signal[]): Promise<void> {
  using scope = new Scope(...signals);
  await settled(new Promise<void>((resolve) => onAbort(scope, resolve)), ms);
}

/** Wait until a promise is settled, but at most `ms`. Never throws. */
export function settled(promise: Promise<unknown>, ms: number): Promise<void> {
  return new Promise((resolve) => {
    const cancelTimer = after(ms, resolve);
    const end = () => {
      cancelTimer();
      resolve();
    };
    promise.then(end, end);
  });
}

/** Wakes a loop early. If the loop is not sleeping, its next sleep ends immediately. */
export class Wakeup {
  #woken = new Scope();

  wake(): void {
    this.#woken.abort(null);
  }

  async sleep(ms: number, signal: Signal): Promise<void> {
    await sleep(ms, signal, this.#woken);
    this.#woken = new Scope();
  }
}
