import { addressOf } from "../platform/endpoints.js";
import type { Platform } from "../platform/types.js";

/**
 * The order in which a client tries its endpoints. In Node.js, each address of a name is one, so that the client can
 * leave a frozen node for another one with that name.
 *
 * New addresses are read only when the client looks for another node. So it stays with a node that works, also if the
 * name no longer has that address.
 */
export class Endpoints {
  readonly #platform: Platform;
  #order: string[];

  constructor(platform: Platform) {
    this.#platform = platform;
    this.#order = platform.endpoints;
  }

  get all(): readonly string[] {
    return this.#order;
  }

  /** Wait for the first addresses of the names, and return all endpoints. */
  async resolve(): Promise<readonly string[]> {
    await this.#platform.addresses?.prefetch();
    return (this.#order = this.#present());
  }

  /**
   * Return the endpoint to try when the client leaves one. If that one has worked until now, its IP version comes
   * first. An address of the other version may be unreachable, or belong to the same node.
   */
  after(left: string, hasWorked: boolean): string {
    this.#platform.addresses?.refresh(left);
    const [present, at] = [this.#present(), this.#order.indexOf(left) + 1];
    const all = new Set([...this.#order.slice(at), ...this.#order.slice(0, at), ...present]);
    const rank = (endpoint: string) => Number(hasWorked && familiesDiffer(left, endpoint));
    this.#order = [...all].filter((each) => present.includes(each)).sort((a, b) => rank(a) - rank(b));
    return this.#order[0]!;
  }

  #present(): string[] {
    return this.#platform.addresses?.endpoints() ?? this.#platform.endpoints;
  }
}

/** Return whether one endpoint is an IPv4 address of a name, and the other an IPv6 address. */
function familiesDiffer(one: string, other: string): boolean {
  const [first, second] = [addressOf(one), addressOf(other)];
  return first !== undefined && second !== undefined && first.includes(":") !== second.includes(":");
}
