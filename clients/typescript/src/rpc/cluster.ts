import { CoterieError } from "../errors.js";
import type { Platform } from "../platform/types.js";
import { Scope } from "../signals.js";

/** Endpoints have this time to name their cluster. */
const COMPARISON_MS = 500;

/** Keeps a client with the first cluster that it has seen. Two clusters would grant the same lock twice. */
export class KnownCluster {
  #id?: string;

  /** True once a node has named its cluster. */
  get isKnown(): boolean {
    return this.#id !== undefined;
  }

  /** The headers with which nodes of other clusters refuse a request. */
  headers(): Record<string, string> {
    return this.#id ? { "coterie-cluster": this.#id } : {};
  }

  /** Note the id in a response, and return whether it may be the known cluster. */
  accepts(id: string | undefined): boolean {
    this.#id ??= id;
    return id === undefined || id === this.#id;
  }

  /** Throw if the endpoints belong to different clusters. Return the index of the first that has responded. */
  async compare(platform: Platform, signal: AbortSignal): Promise<number> {
    if (platform.endpoints.length === 1) return 0;
    using scope = new Scope(signal).abortAfter(COMPARISON_MS);
    const results = await Promise.allSettled(
      platform.endpoints.map(async (endpoint, index) => {
        // The channel reuses the connection to the first endpoint.
        const headers: Record<string, string> = index === 0 ? {} : { connection: "close" };
        const response = await platform.fetch(
          endpoint,
          { method: "GET", path: "/livez", headers },
          scope.signal,
        );
        for await (const _ of response.text);
        return { endpoint, index, id: response.header("coterie-cluster") };
      }),
    );
    const found = results.flatMap((each) => (each.status === "fulfilled" && each.value.id ? each.value : []));
    if (new Set(found.map(({ id }) => id)).size > 1) {
      const list = found.map(({ endpoint, id }) => `${id} at ${endpoint}`).join(", ");
      const message = `the endpoints belong to different clusters: ${list}; use the endpoints of one cluster`;
      throw new CoterieError(message, { code: "wrong_cluster", definite: true, retryable: false });
    }
    this.accepts(found[0]?.id);
    return found[0]?.index ?? 0;
  }
}
