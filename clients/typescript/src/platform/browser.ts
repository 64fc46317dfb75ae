import { locally } from "../errors.js";
import { onAbort } from "../signals.js";
import { parseEndpoints, shuffled } from "./endpoints.js";
import type { ConnectionOptions, Platform } from "./types.js";

export function createPlatform({ endpoints = location.origin, token, tls }: ConnectionOptions): Platform {
  if (tls) throw new TypeError("tls is not supported in browsers; install the certificates in the browser");

  return {
    endpoints: shuffled(parseEndpoints(endpoints, location.protocol === "https:")),
    token: typeof token === "function" ? token : () => token,
    isTokenReplaceable: typeof token === "function",

    async connect(endpoint, _headers, signal) {
      // A WebSocket shows neither the headers of its handshake nor why it has failed. This request has the id of
      // the cluster, and shows that HTTP works.
      const { headers } = await fetch(`${endpoint}/livez`, { signal, cache: "no-store" });
      const clusterId = headers.get("coterie-cluster") ?? undefined;
      const socket = locally(
        () => new WebSocket(`${endpoint.replace("http", "ws")}/v1/channel`, "coterie.v1.json"),
      );
      onAbort(signal, () => socket.close());
      return new Promise((resolve) => {
        socket.onopen = () => resolve({ socket, clusterId });
        socket.onclose = () => resolve({ clusterId });
      });
    },

    async fetch(endpoint, { path, onSent, ...init }, signal) {
      const url = new URL(endpoint + path);
      if (url.pathname !== path.split("?")[0])
        throw new RangeError(`a browser cannot send the path ${path} over HTTP`);
      onSent?.();
      const { status, headers, body } = await fetch(url, {
        ...init,
        signal,
        cache: "no-store",
        redirect: "manual",
      });
      return { status, header: (name) => headers.get(name) ?? undefined, text: textOf(body) };
    },

    // Browsers have only timers for these, which are slow in a hidden tab. An early call costs only another message.
    afterMicrotasks: (callback) => queueMicrotask(callback),
    afterTurn: (callback) => queueMicrotask(callback),

    close() {},
  };
}

/** Not all browsers can iterate over a stream. */
async function* textOf(body: Response["body"]): AsyncGenerator<string> {
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  for (let chunk; (chunk = await reader?.read()) && !chunk.done;) yield chunk.value;
}
