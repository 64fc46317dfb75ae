/** Sessions and locks of Coterie over the channel protocol, for Node.js and browsers. */

/** Time for a node to respond, in addition to the `wait` of the operation. */
const ATTEMPT_MS = 5000;
/** The `wait` of one attempt to acquire a lock. */
const WAIT_MS = 20_000;
/** Longer timers fire immediately. */
const TIMER_MAX_MS = 2 ** 31 - 1;

/** @typedef {{status: number, body: any}} Reply */

/** An error response. */
export class Problem extends Error {
  /** @param {Reply} reply */
  constructor({ status, body }) {
    super(body.detail);
    this.status = status;
    /** @type {string} For example `forbidden`. */
    this.code = body.code;
  }
}

/** One WebSocket. It matches responses with operations, and does not retry. */
class Channel {
  /** Whether new operations may use this channel. */
  usable = true;
  #socket;
  #onRetired;
  #lastId = 0;
  /** @type {string[]} Items that have not been sent yet. */
  #outbox = [];
  /** @type {Map<number, (reply: Reply | null) => void>} */
  #pending = new Map();

  /**
   * @param {string} endpoint
   * @param {(name: string, data: any) => void} onPush
   * @param {() => void} onRetired called once, when the channel becomes unusable
   */
  constructor(endpoint, onPush, onRetired) {
    this.#onRetired = onRetired;
    const url = new URL("/v1/channel", endpoint.replace(/^http/, "ws"));
    this.#socket = new WebSocket(url, "coterie.v1.json");
    this.#socket.onopen = () => this.#flush();
    this.#socket.onclose = this.#socket.onerror = () => this.close();
    this.#socket.onmessage = ({ data }) => {
      for (const [id, status, body] of JSON.parse(data)) {
        if (typeof status === "number") this.#pending.get(id)?.({ status, body });
        else if (status === "draining") this.#retire();
        else if (id === 0) onPush(status, body);
      }
    };
  }

  /**
   * Send an operation. Return null if the channel failed or the operation was cancelled.
   * @param {unknown[]} operation without its id
   * @param {number} timeoutMs
   * @param {AbortSignal} signal
   * @returns {Promise<Reply | null>}
   */
  request(operation, timeoutMs, signal) {
    return new Promise((resolve) => {
      const id = ++this.#lastId;
      this.#send([id, ...operation]);
      const timer = setTimeout(() => this.close(), timeoutMs);
      const cancel = () => {
        this.#send([id, "cancel"]);
        finish(null);
      };
      const finish = (/** @type {Reply | null} */ reply) => {
        clearTimeout(timer);
        signal.removeEventListener("abort", cancel);
        this.#pending.delete(id);
        resolve(reply);
      };
      signal.addEventListener("abort", cancel);
      this.#pending.set(id, finish);
    });
  }

  close() {
    this.#socket.onclose = this.#socket.onerror = null;
    this.#socket.close();
    this.#retire();
    // Do not wait for the close event: without a network, it can take minutes.
    for (const finish of this.#pending.values()) finish(null);
  }

  #retire() {
    if (!this.usable) return;
    this.usable = false;
    this.#onRetired();
  }

  /** @param {unknown[]} item */
  #send(item) {
    if (this.#outbox.push(JSON.stringify(item)) === 1) queueMicrotask(() => this.#flush());
  }

  #flush() {
    while (this.#outbox.length && this.#socket.readyState === WebSocket.OPEN) {
      this.#socket.send(`[${this.#outbox.splice(0, 100)}]`);
    }
  }
}

/** A connection to a cluster. It moves to the next node when one fails. */
export class Client {
  #endpoints;
  #headers;
  #connects = 0;
  #closed = new AbortController();
  /** @type {Promise<unknown> | undefined} */
  #closing;
  /** @type {Channel | undefined} */
  #channel;
  /** @type {Map<string, Session>} */
  #sessions = new Map();

  /**
   * @param {string[]} endpoints base URLs, such as `http://n1:7101`
   * @param {{token?: string}} [options] the access token
   */
  constructor(endpoints, { token } = {}) {
    this.#endpoints = endpoints;
    this.#headers = token ? { authorization: `Bearer ${token}` } : null;
  }

  /**
   * Run an operation, and return the body of its response. Retry until `signal` is aborted;
   * the operation may then have taken effect.
   * @param {string} call for example `GET /v1/locks`
   * @param {object | null} [body]
   * @param {{signal?: AbortSignal, attemptMs?: number}} [options] `attemptMs` is the timeout
   *   for each node, and must be longer than the `wait` in the body
   * @throws {Problem}
   */
  async call(call, body = null, { signal = this.#closed.signal, attemptMs = ATTEMPT_MS } = {}) {
    let key = /^GET |^POST \/v1\/sessions\/.*keepalive$/.test(call) ? null : newKey();
    for (let attempt = 1; ; attempt++) {
      signal.throwIfAborted();
      const channel = this.#connect();
      const reply = await channel.request([call, body, key, this.#headers], attemptMs, signal);
      if (reply && reply.status < 300) return reply.body;
      if (reply?.body.code === "withdrawn") key = newKey();
      else if (reply?.status === 503 || reply?.status === 504) channel.close();
      else if (reply) throw new Problem(reply);
      if (attempt % this.#endpoints.length === 0) await sleep(Math.random() * 1000, signal);
    }
  }

  /**
   * Open a session, and renew it in the background.
   * @param {{ttl?: string, signal?: AbortSignal}} [options]
   */
  async session({ ttl = "10s", signal } = {}) {
    for (;;) {
      const sentAt = performance.now();
      const opened = await this.call("POST /v1/sessions", { ttl }, { signal });
      // After an outage, too little of the TTL may be left. The unused session expires.
      if (performance.now() - sentAt > opened.ttl_ms / 2) continue;
      const session = new Session(this, opened.session, opened.ttl_ms, sentAt);
      this.#sessions.set(session.id, session);
      session.signal.addEventListener("abort", () => this.#sessions.delete(session.id));
      return session;
    }
  }

  /** Close all sessions and the connection. */
  async close() {
    this.#closing ??= Promise.all([...this.#sessions.values()].map((session) => session.close()));
    await this.#closing;
    this.#closed.abort(new Error("client closed"));
    this.#channel?.close();
  }

  #connect() {
    this.#closed.signal.throwIfAborted();
    if (!this.#channel?.usable) {
      this.#channel = new Channel(
        this.#endpoints[this.#connects++ % this.#endpoints.length],
        (name, data) => this.#sessions.get(data?.session)?.onPush(name, data),
        // A keepalive moves the pushes of a session to the next channel.
        () => this.#sessions.forEach((session) => session.renewNow()),
      );
    }
    return this.#channel;
  }
}

/**
 * @typedef {object} Lock
 * @property {number} token the fencing token; reading it throws if the lock is no longer held
 * @property {AbortSignal} signal aborted when the lock is lost, revoked or released
 * @property {() => Promise<void>} release call it when the work has stopped, also after a loss
 */

/**
 * A session and its locks. Create it with `Client.session`.
 * It ends when a renewal fails, or shortly before the TTL has passed since the last one was sent.
 */
export class Session {
  #client;
  #ttlMs;
  #deadline = 0;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  #ended = new AbortController();
  #wake = new AbortController();
  /** @type {Map<string, {token: number, lost: AbortController}>} */
  #held = new Map();
  /** @type {Set<string>} */
  #acquiring = new Set();
  /** Resolved when no release is in progress. */
  #released = Promise.resolve();

  /**
   * @param {Client} client
   * @param {string} id
   * @param {number} ttlMs
   * @param {number} sentAt when the operation that opened the session was first sent
   */
  constructor(client, id, ttlMs, sentAt) {
    this.id = id;
    /** Aborted when the session has ended. */
    this.signal = this.#ended.signal;
    this.#client = client;
    this.#ttlMs = ttlMs;
    this.#extend(sentAt);
    this.#keepAlive().catch((error) => this.#end(error));
  }

  /**
   * Wait for a lock until `signal` is aborted or the session ends.
   * @param {string} name
   * @param {{signal?: AbortSignal}} [options]
   * @returns {Promise<Lock>}
   */
  async lock(name, { signal } = {}) {
    // The cluster would give the same grant to both callers.
    if (this.#held.has(name) || this.#acquiring.has(name)) {
      throw new Error(`this session already uses the lock "${name}"; open another session`);
    }
    this.#acquiring.add(name);
    try {
      const signals = signal ? [signal, this.signal] : [this.signal];
      return this.#hold(name, await this.#acquire(name, AbortSignal.any(signals)));
    } catch (error) {
      this.#release(name, this.#tokenOf(name));
      throw error;
    } finally {
      this.#acquiring.delete(name);
    }
  }

  /** Release all locks. If the cluster is unreachable, they expire with the session. */
  async close() {
    this.#end(new Error("session closed"));
    await this.#cleanUp(`DELETE /v1/sessions/${this.id}`, null).catch(() => {});
  }

  /** Send the next keepalive without delay. */
  renewNow() {
    this.#wake.abort();
  }

  /**
   * Handle a push for this session; called by the client.
   * @param {string} push
   * @param {{kind: string, name: string, token: number}} event
   */
  onPush(push, { kind, name, token }) {
    if (push === "expired" || push === "closed") this.#end(new Error(`session ${push}`));
    else if (push === "expiring" || push === "revoked") this.renewNow();
    else if (push === "released") this.#drop(name, token, new Error("released by another client"));
    else if (push === "granted" && kind === "lock") {
      // A node that hung can grant a lock after its caller has given up.
      if (!this.#held.has(name) && !this.#acquiring.has(name)) this.#release(name, token);
    }
  }

  /**
   * @param {string} name
   * @param {AbortSignal} signal
   * @returns {Promise<number>} the fencing token
   */
  async #acquire(name, signal) {
    // Otherwise the response could contain the grant that is being released.
    await this.#released;
    const body = { session: this.id, wait: `${WAIT_MS}ms` };
    const options = { signal, attemptMs: WAIT_MS + ATTEMPT_MS };
    for (;;) {
      try {
        return (await this.#call(`POST ${lockPath(name)}/acquire`, body, options)).token;
      } catch (error) {
        if (!hasCode(error, "lock_held", "grant_ended")) throw error;
      }
    }
  }

  /**
   * @param {string} name
   * @param {number} token
   * @returns {Lock}
   */
  #hold(name, token) {
    this.#check();
    const session = this;
    const lost = new AbortController();
    this.#held.set(name, { token, lost });
    return {
      signal: lost.signal,
      get token() {
        session.#check();
        lost.signal.throwIfAborted();
        return token;
      },
      async release() {
        const released = session.#release(name, token);
        session.#drop(name, token, new Error("lock released"));
        await released;
      },
    };
  }

  /**
   * Return the token of a grant that crossed the cancel of its operation, if there is one.
   * @param {string} name
   * @returns {Promise<number | undefined>}
   */
  async #tokenOf(name) {
    /** @type {{holds: {kind: string, name: string, token: number}[]}} */
    const { holds } = await this.#call(`GET /v1/sessions/${this.id}`);
    return holds.find((hold) => hold.kind === "lock" && hold.name === name)?.token;
  }

  /**
   * Release a grant. If that fails, end the session, so that the grant expires.
   * @param {string} name
   * @param {number | Promise<number | undefined>} token
   */
  #release(name, token) {
    const call = `POST ${lockPath(name)}/release`;
    const released = Promise.resolve(token)
      .then((token) => token && this.#cleanUp(call, { session: this.id, token }))
      .catch((error) => {
        if (!hasCode(error, "not_holder", "stale_token")) this.#end(error);
      });
    this.#released = this.#released.then(() => released);
    return released;
  }

  /**
   * Notify the holder of a grant that it has ended.
   * @param {string} name
   * @param {number} token
   * @param {unknown} reason
   */
  #drop(name, token, reason) {
    const grant = this.#held.get(name);
    if (grant?.token !== token) return;
    this.#held.delete(name);
    grant.lost.abort(reason);
  }

  async #keepAlive() {
    // A node that hangs must leave enough time to try the others.
    const options = { attemptMs: Math.min(ATTEMPT_MS, this.#ttlMs / 5) };
    for (let sentAt = performance.now(); ; ) {
      await sleep(sentAt + this.#ttlMs / 5 - performance.now(), this.#wake.signal);
      this.#wake = new AbortController();
      sentAt = performance.now();
      await this.#call(`POST /v1/sessions/${this.id}/keepalive`, null, options);
      this.#check();
      this.#extend(sentAt);
    }
  }

  /**
   * Run an operation that is also useful after the session has ended here: other clients wait for it.
   * @param {string} call
   * @param {object | null} body
   */
  #cleanUp(call, body) {
    const signal = AbortSignal.timeout(Math.min(this.#ttlMs, TIMER_MAX_MS));
    return this.#call(call, body, { signal });
  }

  /** @type {Client["call"]} */
  async #call(call, body, options) {
    try {
      return await this.#client.call(call, body, { signal: this.signal, ...options });
    } catch (error) {
      if (hasCode(error, "session_expired", "session_not_found")) this.#end(error);
      throw error;
    }
  }

  /** @param {number} sentAt */
  #extend(sentAt) {
    this.#deadline = sentAt + 0.9 * this.#ttlMs;
    clearTimeout(this.#timer);
    const leftMs = Math.min(this.#deadline - performance.now(), TIMER_MAX_MS);
    this.#timer = setTimeout(() => this.#end(), leftMs);
  }

  /** Throw if the session has ended. Read the clock, because the timer can be late. */
  #check() {
    if (performance.now() >= this.#deadline) this.#end();
    this.signal.throwIfAborted();
  }

  /** @param {unknown} reason */
  #end(reason = new Error("session not renewed in time")) {
    clearTimeout(this.#timer);
    this.#ended.abort(reason);
    this.#wake.abort();
    for (const [name, { token }] of this.#held) this.#drop(name, token, reason);
  }
}

/** @param {string} name */
function lockPath(name) {
  return `/v1/locks/${encodeURIComponent(name)}`;
}

/**
 * @param {unknown} error
 * @param {string[]} codes
 */
function hasCode(error, ...codes) {
  return error instanceof Problem && codes.includes(error.code);
}

function newKey() {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return `~${Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("")}`;
}

/**
 * Wait until the time has passed or `signal` is aborted.
 * @param {number} ms
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
function sleep(ms, signal) {
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      signal.removeEventListener("abort", finish);
      resolve();
    };
    const timer = setTimeout(finish, Math.max(ms, 0));
    signal.addEventListener("abort", finish);
    if (signal.aborted) finish();
  });
}
