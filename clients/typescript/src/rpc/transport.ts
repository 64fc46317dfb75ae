import type { Operation } from "../operations.js";
import type { Scope } from "../signals.js";

/** A message that a node sends by itself: news about a session, or an event of a watch. */
export interface Push {
  name: string;
  data: unknown;
  /** A log position. */
  index: number | null;
}

/** One attempt of an operation. */
export interface Attempt extends Pick<Operation, "call" | "name" | "params" | "body"> {
  key?: string;
  authorization?: string;
  /** Called when the attempt may take effect from now on. */
  onSent?: () => void;
  /** Receives the events if the operation is a watch. */
  onPush?: (push: Push) => void;
}

export interface Reply {
  status: number;
  body: unknown;
  /** The log position that the response reflects. */
  index: number | null;
  retryAfterS: number;
}

/** Sends operations to one node, without retries and timeouts. */
export interface Transport {
  /** Return the response, or throw if there is none. Aborting `signal` cancels the operation. */
  send(attempt: Attempt, signal: Scope): Promise<Reply>;
}
