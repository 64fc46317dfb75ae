import type { ProblemDocument } from "../api.js";

/** How to reach a cluster. In Node.js, the defaults come from the same variables as in the Python SDK. */
export interface ConnectionOptions {
  /**
   * The nodes, as `host:port` or as URLs. They are tried in a random order, unless `COTERIE_NO_SHUFFLE` is set.
   * In Node.js, each address of a name is an endpoint.
   * Default: `COTERIE_ENDPOINTS`, or the ports 7101 to 7103 of this machine; in a browser, the origin of the page.
   */
  endpoints?: string | readonly string[];
  /**
   * The access token, or a function that returns the current one for each request.
   * Default: `COTERIE_ACCESS_TOKEN`, or the content of the file `COTERIE_ACCESS_TOKEN_FILE`.
   * If a token from a function or that file expires, or the function begins to throw or takes longer than `timeoutMs`,
   * services and watches wait for a new one.
   */
  token?: string | (() => string | Promise<string>);
  /**
   * Certificates and key in PEM format; only in Node.js.
   * Default: the contents of the files `COTERIE_CA`, `COTERIE_CERT` and `COTERIE_CERT_KEY`.
   */
  tls?: { ca?: string; cert?: string; key?: string };
}

/** The part of a WebSocket that browsers and the package `ws` have in common. */
export interface Socket {
  send(message: string): void;
  addEventListener(type: "message", listener: (event: { data: unknown }) => void): void;
  addEventListener(type: "error", listener: (event: object) => void): void;
  addEventListener(type: "close", listener: () => void): void;
}

export interface HttpRequest {
  method: string;
  path: string;
  headers: Record<string, string>;
  body?: string;
  /** Called when the request may reach the node: in Node.js, only when there is a connection. */
  onSent?: () => void;
}

export interface HttpResponse {
  status: number;
  header(name: string): string | undefined;
  text: AsyncIterable<string>;
}

/** The addresses of the names among the endpoints. */
export interface Addresses {
  /** Start the first lookups, and wait for them briefly. */
  prefetch(): Promise<void>;
  /** Return the endpoints by the last lookups, with one for each address. */
  endpoints(): string[];
  /** Look up the name of an address that has failed, because its nodes may have moved. */
  refresh(endpoint: string): void;
}

/** The response to the renewal of a session or a job. */
export type Renewed = { expires_in_ms: number; cancel_requested?: boolean };

export interface StandbyLease {
  renewal(): { call: string; body?: string };
  /** The time between renewals. */
  intervalMs: number;
  /**
   * A program that hangs must fail over, so the renewals end after this time without progress. The default is five
   * minutes, or the longest limit of another lease, because a handler with that limit may hold a lock.
   */
  limitMs?: number;
  onRenewed(body: Renewed, sentAt: number): void;
  /** Called before any renewal that has named the revoked grants. */
  onRevoked(problem: ProblemDocument): void;
}

export interface StandbyClient {
  /** Return the endpoints, the current one first, and the headers of a request. */
  target(): { endpoints: string[]; headers: Record<string, string> };
  report(message: string, cause: unknown): void;
}

/** Renews leases while the event loop is blocked. Their ids are unique in the process. */
export interface Standby {
  /** Call this for a new lease, and after each of its own renewals. */
  set(id: number, lease: StandbyLease): void;
  delete(id: number): void;
  /** Give the leases the renewals that have succeeded. */
  collect(): void;
  /** Note that timers run. */
  onTurn(): void;
  /** Note that the program does not hang, although the event loop may be blocked. */
  onProgress(): void;
}

/** The parts of the client that differ between Node.js and browsers. */
export interface Platform {
  /** The base URLs that the client was given. */
  endpoints: string[];
  /** Missing in browsers, which resolve names themselves. */
  addresses?: Addresses;
  /** The default name of sessions. */
  processName?: string;
  isInKubernetes?: boolean;
  token(): string | undefined | Promise<string>;
  isTokenReplaceable?: boolean;
  /** Return the texts that have the credentials of this process: tokens, secrets and keys. */
  credentials?(): string[];
  /** Missing in browsers, where a blocked page cannot get the messages of a thread. */
  createStandby?(client: StandbyClient): Standby;
  /** Open a channel, which lasts until `signal` is aborted. `socket` is missing if the upgrade was refused. */
  connect(
    endpoint: string,
    headers: Record<string, string>,
    signal: AbortSignal,
  ): Promise<{ socket?: Socket; clusterId?: string }>;
  /** Throws `RangeError` if the request can never be sent. */
  fetch(endpoint: string, request: HttpRequest, signal: AbortSignal): Promise<HttpResponse>;
  /** Call a function when the current callback of the event loop and its microtasks have run. */
  afterMicrotasks(callback: () => void): void;
  /** Call a function when the other callbacks that are due in this turn of the event loop have run, too. */
  afterTurn(callback: () => void): void;
  close(): void;
}
