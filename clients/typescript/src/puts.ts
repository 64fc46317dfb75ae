import type { BatchCommand, BatchDone, JobPut, ProblemDocument } from "./api.js";
import { CoterieError, isProblem, ProblemError } from "./errors.js";
import { type Operation, operation, type RequestOf } from "./operations.js";

/** A larger batch would wait in the leader's queue for large requests. */
const COMMANDS_MAX = 100;
const LENGTH_MAX = 192 * 1024;
/** After a batch, a client with the lowest `rate` is refused for this time. */
const RATE_PAUSE_MAX_MS = COMMANDS_MAX * 1000;

/** `Client.putMany` has not put all jobs. `results` has the job or the error for each body. */
export class PutIncompleteError extends CoterieError {
  override name = "PutIncompleteError";

  constructor(readonly results: (JobPut | CoterieError)[]) {
    const errors = results.filter((each) => each instanceof CoterieError);
    super(`${errors.length} of ${results.length} jobs have failed: ${errors[0]?.message}`, {
      code: "put_incomplete",
      definite: errors.length === results.length && errors.every((each) => each.definite),
      retryable: false,
      cause: errors[0],
    });
  }
}

/** Put jobs in batches, one after the other; see `Client.putMany`. */
export async function putAll(
  jobs: RequestOf<"putJob">[],
  send: (batch: Operation<BatchDone>, timeoutMs?: number) => Promise<BatchDone>,
  signal?: AbortSignal,
): Promise<JobPut[]> {
  const results: (JobPut | CoterieError)[] = [];
  for (const { batch, count } of split(jobs)) {
    try {
      const { answers } = await send(batch).catch((error: unknown) => {
        if (results.length === 0 || !isProblem(error, "rate_limited") || !error.definite) throw error;
        return send(batch, RATE_PAUSE_MAX_MS);
      });
      for (const { status, body } of answers)
        results.push(status < 300 ? (body as JobPut) : new ProblemError(body as ProblemDocument));
    } catch (error) {
      if (!(error instanceof CoterieError) || error === signal?.reason) throw error;
      const message = "the job was not sent, because an earlier request failed";
      const unsent = new CoterieError(message, {
        code: "not_sent",
        definite: true,
        retryable: true,
        cause: error,
      });
      for (let at = 0; results.length < jobs.length; at++) results.push(at < count ? error : unsent);
      break;
    }
  }
  if (results.some((each) => each instanceof CoterieError)) throw new PutIncompleteError(results);
  return results as JobPut[];
}

/** Encode all batches first, so that a `TypeError` means that no job was put. */
function split(jobs: RequestOf<"putJob">[]): { batch: Operation<BatchDone>; count: number }[] {
  const batches: BatchCommand[][] = [];
  let total = Infinity;
  for (const job of jobs) {
    const command = { call: "putJob", ...job } as const;
    const { length } = JSON.stringify(command);
    if (total + length > LENGTH_MAX || batches.at(-1)!.length === COMMANDS_MAX) {
      batches.push([]);
      total = 0;
    }
    batches.at(-1)!.push(command);
    total += length;
  }
  return batches.map((commands) => ({ batch: operation("runBatch", { commands }), count: commands.length }));
}
