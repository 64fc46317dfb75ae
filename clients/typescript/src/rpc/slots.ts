/** How long a write with a slot is repeated. The cluster keeps its outcome twice as long. */
export const REPEAT_MAX_MS = 15 * 60_000;

/** A slot has one call in progress. Dispose of it when the call is not repeated any more. */
export interface Slot extends Disposable {
  /** Return a new idempotency key. When the cluster has seen it, it refuses the earlier ones. */
  nextKey(): string;
}

/** The cluster keeps only the last outcome of each slot, so it needs memory for concurrent calls, not for all. */
export class Slots {
  readonly #free: string[] = [];
  #calls = 0;

  take(): Slot {
    const name = this.#free.pop() ?? randomName();
    return { nextKey: () => `~${name}:${++this.#calls}`, [Symbol.dispose]: () => void this.#free.push(name) };
  }
}

function randomName(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}
