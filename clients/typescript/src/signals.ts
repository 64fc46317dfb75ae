import { after } from "./time.js";

// Some browsers lack the symbols that `using` needs.
const symbols: { dispose?: symbol; asyncDispose?: symbol } = Symbol;
symbols.dispose ??= Symbol.for("Symbol.dispose");
symbols.asyncDispose ??= Symbol.for("Symbol.asyncDispose");

const callbacksOf = new WeakMap<AbortSignal, Set<() => void>>();

/**
 * Call a function when a signal is aborted, or now if it is. Return a function that cancels the call.
 *
 * A signal gets only one listener, because Node.js warns about more than ten.
 */
export function onAbort(signal: AbortSignal, callback: () => void): () => void {
  if (signal.aborted) {
    callback();
    return () => {};
  }
  const callbacks = callbacksOf.get(signal) ?? new Set();
  if (!callbacksOf.has(signal)) {
    callbacksOf.set(signal, callbacks);
    signal.addEventListener("abort", () => callbacks.forEach((each) => each()), { once: true });
  }
  callbacks.add(callback);
  return () => callbacks.delete(callback);
}

/**
 * An `AbortController` that follows other signals and can have a timeout, until it is disposed of.
 *
 * `AbortSignal.any` is not used, because it leaks memory on long-lived signals in Node.js 20.
 */
export class Scope extends AbortController implements Disposable {
  readonly #unsubscribes: (() => void)[];
  #cancelTimer?: () => void;

  constructor(...parents: (AbortSignal | undefined)[]) {
    super();
    this.#unsubscribes = parents.flatMap((parent) =>
      parent ? onAbort(parent, () => this.abort(parent.reason)) : [],
    );
  }

  /** Set or replace the timeout. */
  abortAfter(ms: number, reason?: () => unknown): this {
    this.#cancelTimer?.();
    this.#cancelTimer = after(ms, () => this.abort(reason?.()));
    return this;
  }

  [Symbol.dispose](): void {
    this.#cancelTimer?.();
    for (const unsubscribe of this.#unsubscribes) unsubscribe();
  }
}

/** Wait for a promise, or throw the reason of the signal when it is aborted. */
export function abortable<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const unsubscribe = onAbort(signal, () => reject(signal.reason));
    promise.then(resolve, reject).finally(unsubscribe);
  });
}

/** Return the error of a call, unless it is the reason of its signal: that can be the error of another call. */
export function ownError(error: unknown, signal: AbortSignal): unknown {
  return error === signal.reason ? undefined : error;
}

/** Wait until the time has passed or one of the signals is aborted. Never throws. */
export async function sleep(ms: number, ...signals: AbortSignal[]): Promise<void> {
  using scope = new Scope(...signals).abortAfter(ms);
  await new Promise<void>((resolve) => onAbort(scope.signal, resolve));
}

/** Wait until a promise is settled, but at most `ms`. Never throws. */
export function settled(promise: Promise<unknown>, ms: number): Promise<void> {
  // Without a `Scope`, whose cost would delay the renewals in a burst of releases.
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
  #woken = new AbortController();

  wake(): void {
    this.#woken.abort();
  }

  async sleep(ms: number, signal: AbortSignal): Promise<void> {
    await sleep(ms, signal, this.#woken.signal);
    this.#woken = new AbortController();
  }
}
