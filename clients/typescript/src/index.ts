/// <reference lib="esnext.disposable" preserve="true" />

export type * as Api from "./api.js";
export {
  type ChangeJobsOptions,
  Client,
  type ClientOptions,
  type JobSelector,
  type PutManyOptions,
  type TaskDefinition,
} from "./client.js";
export {
  ClosedError,
  CoterieError,
  isLost,
  isProblem,
  LostError,
  PermanentError,
  PostponeError,
  ProblemError,
  UnavailableError,
} from "./errors.js";
export type { PutOptions } from "./job-options.js";
export type { Held } from "./lease.js";
export type { OperationName, RequestOf, ResponseOf } from "./operations.js";
export { PutIncompleteError } from "./puts.js";
export type { CallOptions } from "./rpc/connection.js";
export type { Schedule, ScheduleSettings } from "./schedule.js";
export type { AttemptOptions } from "./services/attempts.js";
export type { ElectionOptions, Leader } from "./services/election.js";
export type { PartOptions, PartResult } from "./services/parts.js";
export type { RunnerOptions, Task } from "./services/runner.js";
export type { Handler, Service } from "./services/service.js";
export type { Job, WorkerOptions } from "./services/worker.js";
export type { SessionOptions } from "./session-state.js";
export type {
  Claim,
  ClaimOptions,
  Grant,
  Lock,
  LockOptions,
  SemaphoreOptions,
  Ticket,
  Session,
  WaitOptions,
} from "./session.js";
export type { Resync, WatchOptions } from "./watch.js";
