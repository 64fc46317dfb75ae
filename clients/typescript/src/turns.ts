import { abortable } from "./signals.js";

/** Admits one caller for each name at a time, in order of arrival. */
export class Turns {
  readonly #queues = new Map<string, Set<() => void>>();

  /** Wait for the turn, which lasts until the result is disposed of. */
  async take(name: string, signal: AbortSignal): Promise<Disposable> {
    const queue = this.#queues.get(name) ?? new Set();
    this.#queues.set(name, queue);
    let admit!: () => void;
    const admitted = new Promise<void>((resolve) => queue.add((admit = resolve)));
    const leave = () => {
      queue.delete(admit);
      const [first] = queue;
      if (first) first();
      else this.#queues.delete(name);
    };
    try {
      if (queue.size > 1) await abortable(admitted, signal);
    } catch (error) {
      leave();
      throw error;
    }
    return { [Symbol.dispose]: leave };
  }
}
