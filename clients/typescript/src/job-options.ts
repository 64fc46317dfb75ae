import type { PutJobBody } from "./api.js";
import { toPayload } from "./operations.js";
import { checkOptions } from "./options.js";
import type { CallOptions } from "./rpc/connection.js";
import { toDuration } from "./time.js";

export interface PutOptions extends CallOptions {
  /** Jobs with smaller numbers come first. Default: 0. */
  priority?: number;
  /** The time until the job is ready. */
  delayMs?: number;
  /** When the job is ready, instead of `delayMs`. */
  at?: Date;
  /** If the worker dies, the job is ready again after this time. Default: 60,000. */
  ttrMs?: number;
  /** While the tube has a job with this key, another one is refused with `duplicate_key`. */
  key?: string;
  /** What the job does, such as a function. Lists show it, and filter by it. */
  name?: string;
  /**
   * Overrides the settings of the tube: the job is given up after `maxFailures` (0: no limit), and its backoff doubles
   * from `delayMs` up to `delayMaxMs`.
   */
  retry?: { maxFailures?: number; delayMs?: number; delayMaxMs?: number };
  /** Such as a tenant or an account. The groups of a tube take turns; `setTube` limits them. */
  group?: string;
  /** How long the job stays after it is done, with the return value of its handler, for `getJob`. */
  keepMs?: number;
  /** Cancel the job that has the same `key`. If that job is reserved, it continues without the key. */
  replace?: boolean;
}

export function jobOf(body: unknown, options: PutOptions): PutJobBody {
  const { priority, key, delayMs, ttrMs, at, group, keepMs, replace, name, retry } = options;
  checkOptions("retry", retry);
  const duration = (ms?: number) => (ms === undefined ? undefined : toDuration(ms));
  return {
    body: toPayload(body),
    priority,
    key,
    delay: duration(delayMs),
    ttr: duration(ttrMs),
    at: at?.toISOString(),
    group,
    keep: duration(keepMs),
    replace,
    name,
    retry: retry && {
      max_failures: retry.maxFailures,
      delay: duration(retry.delayMs),
      delay_max: duration(retry.delayMaxMs),
    },
  };
}
