import type { ScheduleRan, ScheduleSet, ScheduleView } from "./api.js";
import { type OperationName, type RequestOf, type ResponseOf, toPayload } from "./operations.js";
import { checkOptions } from "./options.js";
import type { CallOptions } from "./rpc/connection.js";
import { toDuration } from "./time.js";

/** A setting that is left out stays as it is, and `null` gives it its default. */
export interface ScheduleSettings {
  /** Five fields, six with seconds first, or a name such as `"@daily"`. It replaces `everyMs`. */
  cron?: string | null;
  /** The time zone of `cron`, such as `"Europe/Berlin"`. Default: UTC. */
  timezone?: string | null;
  /** The interval between runs, at least 1,000. It replaces `cron`. */
  everyMs?: number | null;
  /** The first run of `everyMs`. By default, the runs are at multiples of the interval since 1970. */
  start?: Date | null;
  /**
   * What happens if a run is due while the last job is not finished. `"skip"` (the default) leaves the run out,
   * `"buffer"` starts it after that job, and `"allow"` starts it at once.
   */
  overlap?: "skip" | "buffer" | "allow" | null;
  /** How late a run may still start after an outage. Default: the time to the next run, from a minute to a day. */
  catchupWindowMs?: number | null;
  /** Each run starts up to this much later. Default: 0. */
  jitterMs?: number | null;
  /** Whether the schedule is paused; see {@link Schedule.pause}. */
  paused?: boolean | null;
  /** The tube into which the jobs are put. */
  tube?: string;
  /** A JSON value or a `Uint8Array`. Default: the name of the schedule. */
  body?: unknown;
  /** Jobs with smaller numbers come first. Default: 0. */
  priority?: number | null;
  /** If the worker dies, the job is ready again after this time. Default: 60,000. */
  ttrMs?: number | null;
  /** The unique key of the job. A run is skipped while another job has this key. */
  key?: string | null;
  /** The group of the job. */
  group?: string | null;
  /** How long a job stays after it is done. Default: as set for the tube. */
  keepMs?: number | null;
  /** The name of the job. Default: the name of the schedule. */
  name?: string | null;
  /** Overrides the settings of the tube, as in `put`. */
  retry?: { maxFailures?: number; delayMs?: number; delayMaxMs?: number } | null;
}

/** The part of a client that a schedule uses. */
interface Caller {
  call<Name extends OperationName>(
    name: Name,
    request: RequestOf<Name>,
    options: CallOptions,
  ): Promise<ResponseOf<Name>>;
}

/** A schedule, which puts a job whenever it is due. If it does not exist, methods throw `schedule_not_found`. */
export class Schedule {
  readonly name: string;
  readonly #client: Caller;

  /** Use `client.schedule(name)`. */
  constructor(client: Caller, name: string) {
    this.#client = client;
    this.name = name;
  }

  /**
   * Create the schedule, or change the given settings. A new one needs `tube`, and either `cron` or `everyMs`.
   * With the same settings, a schedule keeps its next run, and a paused one stays paused.
   */
  async set(settings: ScheduleSettings, options: CallOptions = {}): Promise<ScheduleSet> {
    checkOptions("a schedule", settings);
    const { cron, timezone, overlap, paused, tube, priority, key, group, name, retry } = settings;
    checkOptions("retry", retry ?? undefined);
    const request = {
      name: this.name,
      cron,
      timezone,
      every: duration(settings.everyMs),
      start: settings.start && settings.start.toISOString(),
      overlap,
      catchup_window: duration(settings.catchupWindowMs),
      jitter: duration(settings.jitterMs),
      paused,
      job: {
        tube,
        body: toPayload(settings.body),
        priority,
        ttr: duration(settings.ttrMs),
        key,
        group,
        keep: duration(settings.keepMs),
        name,
        retry: retry && {
          max_failures: retry.maxFailures,
          delay: duration(retry.delayMs),
          delay_max: duration(retry.delayMaxMs),
        },
      },
    };
    return this.#client.call("setSchedule", request, options);
  }

  /** Return the settings, the state and the `history` of the last attempts, in the format of the HTTP API. */
  show(options: CallOptions = {}): Promise<ScheduleView> {
    return this.#client.call("getSchedule", { name: this.name }, options);
  }

  /** Put no jobs until {@link resume}. Jobs that were put already still run. Both methods need the right `admin`. */
  async pause(options: CallOptions = {}): Promise<void> {
    await this.set({ paused: true }, options);
  }

  /** End a pause. The runs that were due during the pause are not caught up. */
  async resume(options: CallOptions = {}): Promise<void> {
    await this.set({ paused: false }, options);
  }

  /** Put the job now, even if the schedule is paused. `overlap` applies, so the run may be buffered or skipped. */
  run(options: CallOptions = {}): Promise<ScheduleRan> {
    return this.#client.call("runSchedule", { name: this.name }, options);
  }

  /** Delete the schedule. The jobs that it has put stay in their tube. */
  async delete(options: CallOptions = {}): Promise<void> {
    await this.#client.call("deleteSchedule", { name: this.name }, options);
  }
}

function duration(ms: number | null | undefined): string | null | undefined {
  return ms === null || ms === undefined ? ms : toDuration(ms);
}
