import type { ProblemDocument, Problems } from "./api.js";
import { toDuration } from "./time.js";

/** The base class of all errors of this library, except those for invalid arguments. */
export class CoterieError extends Error {
  override name = "CoterieError";
  /** The code of the problem document, or `unavailable`, `lost`, `closed` or `client_failed`. */
  readonly code: string;
  /** True if the operation certainly had no effect. */
  readonly definite: boolean;
  /** True if the same call may succeed later. */
  readonly retryable: boolean;

  constructor(
    message: string,
    options: { code: string; definite: boolean; retryable: boolean } & ErrorOptions,
  ) {
    super(message, options);
    this.code = options.code;
    this.definite = options.definite;
    this.retryable = options.retryable;
  }
}

/** An error response. Use {@link isProblem} to test its code, and to get the types of its members. */
export class ProblemError<Problem extends ProblemDocument = ProblemDocument> extends CoterieError {
  override name = "ProblemError";

  constructor(
    readonly problem: Problem,
    definite = problem.definite,
  ) {
    super(problem.detail, { code: problem.code, definite, retryable: problem.retryable });
  }
}

/** No node has executed the operation in time. `cause` is the last failure. */
export class UnavailableError extends CoterieError {
  override name = "UnavailableError";

  constructor(message: string, options: { definite: boolean } & ErrorOptions) {
    super(message, { ...options, code: "unavailable", retryable: true });
  }
}

/** A session or a grant is no longer held. Stop the work that it protects. */
export class LostError extends CoterieError {
  override name = "LostError";

  constructor(message: string, options?: ErrorOptions) {
    super(message, { ...options, code: "lost", definite: false, retryable: false });
  }
}

/** The client or the session was closed. */
export class ClosedError extends CoterieError {
  override name = "ClosedError";

  constructor(message: string) {
    super(message, { code: "closed", definite: false, retryable: false });
  }
}

/** Throw this in a handler to give its job or task up now. */
export class PermanentError extends Error {
  override name = "PermanentError";
}

/** Throw this in a handler to get another attempt after a delay. This does not count as a failure. */
export class PostponeError extends Error {
  override name = "PostponeError";

  constructor(readonly delayMs: number) {
    super(`postponed by ${toDuration(delayMs)}`);
  }
}

/**
 * Return whether an error is a response with one of these codes.
 *
 * @example
 * if (isProblem(error, "lock_held")) console.log(error.problem.holder);
 */
export function isProblem<Code extends keyof Problems>(
  error: unknown,
  ...codes: [Code, ...Code[]]
): error is ProblemError<Problems[Code]> {
  return error instanceof ProblemError && codes.includes(error.code as Code);
}

/**
 * Return whether an error reports a loss. If a block with `await using` throws and its grant was lost, JavaScript
 * wraps both errors in a `SuppressedError`, so `instanceof LostError` is not enough.
 */
export function isLost(error: unknown): boolean {
  if (isError(error) && "suppressed" in error && "error" in error)
    return isLost(error.error) || isLost(error.suppressed);
  return error instanceof LostError;
}

/** Return whether an error is caused by an outage or by load, and not by the request. */
export function isTemporary(error: unknown): boolean {
  if (error instanceof ProblemError) return error.problem.status === 429 || error.problem.status >= 500;
  return error instanceof UnavailableError;
}

/** Return whether the state machine has refused a request. All copies of the request then have this outcome. */
export function isRefusal(error: unknown): boolean {
  if (!(error instanceof ProblemError) || error.code === "still_waiting") return false;
  const byOneNode = isProblem(error, "not_found", "wrong_cluster", "upgrade_not_finished");
  return !byOneNode && [404, 409, 410].includes(error.problem.status);
}

/** Run a step that does not depend on the network. If it throws, no other node can help. */
export function locally<T>(step: () => T): T {
  try {
    return step();
  } catch (cause) {
    const message = `the client cannot send requests: ${messageOf(cause)}; if the program is bundled, make "ws" an external package`;
    throw new CoterieError(message, { code: "client_failed", definite: false, retryable: false, cause });
  }
}

export function isClientFailure(error: unknown): boolean {
  return error instanceof CoterieError && error.code === "client_failed";
}

/** Also recognize the errors of another realm, such as those of Node.js in Jest. */
export function isError(value: unknown): value is Error {
  return value instanceof Error || Object.prototype.toString.call(value) === "[object Error]";
}

export function messageOf(error: unknown): string {
  try {
    if (!isError(error)) return String(error);
    // A failed connection to a host with several addresses has no message of its own.
    return String(error.message || (error as AggregateError).errors?.map(messageOf).join(", ") || "");
  } catch {
    return "(the error cannot be converted to text)";
  }
}

/** Return the stack of an error, and those of its first causes. */
export function stackOf(error: unknown, causes = 4): string {
  if (!isError(error)) return messageOf(error);
  const stack = String(error.stack ?? error.message);
  const next: unknown = error.cause ?? (error as AggregateError).errors?.[0];
  return next === undefined || causes === 0 ? stack : `${stack}\nCaused by: ${stackOf(next, causes - 1)}`;
}

/** Escape the control characters of a text. With `keepsLines`, its line feeds and tabs stay. */
export function printable(text: string, keepsLines = false): string {
  const escape = (found: string) => `\\x${found.charCodeAt(0).toString(16).padStart(2, "0")}`;
  return text.replace(keepsLines ? /[^\P{Cc}\n\t]/gu : /\p{Cc}/gu, escape);
}

/** Print an error. Its cause can contain a part of a job's body, which must not control the terminal. */
export function warn(error: Error): void {
  const stack = stackOf(error);
  const safe = printable(stack, true);
  // The console indents the lines of a cause, so they cannot be taken for other lines of the log.
  console.warn(safe === stack ? error : safe.replaceAll("\n", "\n  "));
}
