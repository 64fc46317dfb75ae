import type { PartResult as StoredResult } from "../api.js";
import { jobOf, type PutOptions } from "../job-options.js";
import type { Hold } from "../lease.js";
import { fromPayload, operation, toPayload } from "../operations.js";
import { checkOptions } from "../options.js";
import { firstThatFit, jobJson, JOBS_MAX } from "../puts.js";
import type { Connection } from "../rpc/connection.js";
import { OUTCOME_MS, slots } from "../rpc/slots.js";

export interface PartOptions extends Pick<
  PutOptions,
  "priority" | "delayMs" | "ttrMs" | "name" | "retry" | "group" | "keepMs"
> {
  /** The parts start when all those of lower steps are done. Default: 0. */
  step?: number;
  /** The step also starts if an earlier part has failed or was cancelled. The job can then still end as done. */
  always?: boolean;
}

/** The result of a part that is done. A part with parts is replaced by those of its last step. */
export interface PartResult<Result = unknown> {
  name: string | null;
  result: Result;
}

/** Adds the parts of one attempt, in the order of the calls. */
export class Parts {
  /** Rejected if a part is missing. The attempt must then not succeed. */
  added: Promise<void> = Promise.resolve();

  constructor(
    readonly connection: Connection,
    readonly job: number,
    readonly hold: Hold,
  ) {}

  put(tube: string, bodies: readonly unknown[], options: PartOptions = {}): Promise<void> {
    // Encode now, because the caller may change the bodies, and report an error of that like any other.
    const encoded = new Promise<string[]>((resolve) => resolve(encode(bodies, options)));
    this.added = Promise.all([encoded, this.added]).then(([jobs]) => this.#send(tube, jobs, options));
    // A handler that does not await this must fail its attempt, and not end the process.
    this.added.catch(() => {});
    return this.added;
  }

  async #send(tube: string, jobs: string[], { step, always }: PartOptions): Promise<void> {
    const members = { job: this.job, token: this.hold.tokens[0]!, tube, step, always, jobs: [] };
    const empty = operation("putParts", members);
    for (let sent = 0; sent < jobs.length;) {
      const some = firstThatFit(jobs.slice(sent, sent + JOBS_MAX));
      const request = { ...empty, body: `${empty.body!.slice(0, -"]}".length)}${some.join()}]}` };
      using slot = slots.take(OUTCOME_MS);
      const options = { idempotencyKey: slot.nextKey(), timeoutMs: Infinity, signal: this.hold.ended };
      await this.connection.send(request, options);
      sent += some.length;
    }
  }
}

function encode(bodies: readonly unknown[], options: PartOptions): string[] {
  checkOptions("putParts", options);
  if (!Array.isArray(bodies)) throw new TypeError("invalid bodies; pass an array, also for one part");
  const shared = jobOf(undefined, options);
  return Array.from(bodies, (body) => jobJson({ ...shared, body: toPayload(body) }));
}

/** See `Client.results`. */
export async function resultsOf<Result>(
  pageAfter: (after?: string) => Promise<{ results: StoredResult[]; next?: string | null }>,
): Promise<PartResult<Result>[]> {
  const all: PartResult<Result>[] = [];
  for (let after: string | undefined; ;) {
    const { results, next } = await pageAfter(after);
    for (const { name, result } of results) all.push({ name, result: fromPayload(result) as Result });
    if (!next) return all;
    after = next;
  }
}
