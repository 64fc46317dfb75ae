import { readFileSync, statSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { hostname } from "node:os";
import { setImmediate } from "node:timers";
import { createSecureContext } from "node:tls";
import { restoreEnvironment } from "./before-ws.js";
import { WebSocket } from "ws";
import { locally, messageOf } from "../errors.js";
import { onAbort } from "../signals.js";
import { createAddresses, routeTo } from "./addresses.js";
import { parseEndpoints, shuffled } from "./endpoints.js";
import { createResolver } from "./resolver.js";
import { createStandby } from "./standby.js";
import type { ConnectionOptions, Platform } from "./types.js";

restoreEnvironment();

const DEFAULT_ENDPOINTS = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";

export function createPlatform({
  endpoints,
  token = tokenOfEnvironment(),
  tls,
}: ConnectionOptions): Platform {
  // If the program has chosen HTTP, the variables are for another cluster.
  if (!String(endpoints).includes("http://")) tls ??= tlsOfEnvironment();
  try {
    if (tls) createSecureContext(tls);
  } catch (cause) {
    throw new TypeError(
      `invalid tls: ${messageOf(cause)}; expected a certificate and its key in PEM format`,
      { cause },
    );
  }
  const closed = new AbortController();
  const resolver = createResolver(closed.signal);
  const { lookup } = resolver;
  const agents = {
    http: new http.Agent({ keepAlive: true, lookup }),
    https: new https.Agent({ keepAlive: true, lookup, ...tls }),
  };
  const inOrder = process.env.COTERIE_NO_SHUFFLE ? (all: string[]) => all : shuffled;
  const urls = inOrder(
    parseEndpoints(endpoints ?? (process.env.COTERIE_ENDPOINTS || DEFAULT_ENDPOINTS), tls !== undefined),
  );
  let isFirstChannel = true;

  return {
    endpoints: urls,
    addresses: createAddresses(urls, resolver, inOrder),
    processName: `${hostname()}:${process.pid}`,
    isInKubernetes: Boolean(process.env.KUBERNETES_SERVICE_HOST),
    token: typeof token === "function" ? token : () => token,
    isTokenReplaceable: typeof token === "function",
    credentials: () => [tls?.key ?? "", ...credentialsOfEnvironment()].map(String),
    createStandby: (client) => createStandby(client, tls),

    connect: (endpoint, headers, signal) =>
      new Promise((resolve, reject) => {
        const route = routeTo(endpoint);
        const url = `${route.url.replace("http", "ws")}/v1/channel`;
        // Reuse the connection that has compared the clusters. After a failure, idle connections may be dead too.
        const agent = isFirstChannel ? agents[endpoint.startsWith("https:") ? "https" : "http"] : undefined;
        isFirstChannel = false;
        const options = {
          ...tls,
          agent,
          headers: { ...headers, ...route.headers },
          servername: route.servername,
          lookup,
          perMessageDeflate: false,
        };
        const socket = locally(() => new WebSocket(url, "coterie.v1.json", options));
        // A closing handshake could keep the process alive for a long time.
        onAbort(signal, () => socket.terminate());
        socket.on("error", reject);
        socket.on("upgrade", (response) => {
          socket.on("open", () => resolve({ socket, clusterId: headerOf(response, "coterie-cluster") }));
        });
        socket.on("unexpected-response", (_, response) => {
          resolve({ clusterId: headerOf(response, "coterie-cluster") });
          socket.terminate();
        });
      }),

    // The global `fetch` has no options for TLS, and changes paths with the names "." and "..".
    fetch: (endpoint, { body, onSent = () => {}, ...options }, signal) =>
      new Promise((resolve, reject) => {
        const [module, agent] = endpoint.startsWith("https:") ? [https, agents.https] : [http, agents.http];
        if (body) options.headers = { ...options.headers, "content-length": String(Buffer.byteLength(body)) };
        const { url, headers, servername } = routeTo(endpoint);
        options.headers = { ...options.headers, ...headers };
        const request = module.request(url, { ...options, servername, agent, signal }, (response) => {
          const header = (name: string) => headerOf(response, name);
          resolve({ status: response.statusCode ?? 0, header, text: response.setEncoding("utf8") });
        });
        request.on("socket", (socket) => {
          // If a request is aborted after its whole response has arrived, Node.js emits the error on a socket that
          // has no listener any more. That would end the process.
          socket.off("error", ignore).on("error", ignore);
          if (socket.connecting) socket.once(module === https ? "secureConnect" : "connect", onSent);
          else onSent();
        });
        request.on("error", reject).end(body);
      }),

    // Only a tick that a microtask has asked for comes after all other microtasks.
    afterMicrotasks: (callback) => queueMicrotask(() => process.nextTick(callback)),
    afterTurn: (callback) => setImmediate(callback),

    close() {
      closed.abort();
      agents.http.destroy();
      agents.https.destroy();
    },
  };
}

function ignore(): void {}

function headerOf(response: http.IncomingMessage, name: string): string | undefined {
  return response.headers[name]?.toString();
}

function tokenOfEnvironment(): ConnectionOptions["token"] {
  const { COTERIE_ACCESS_TOKEN: token, COTERIE_ACCESS_TOKEN_FILE: file } = process.env;
  if (token || !file) return token || file;
  // The file is read for each request, so that the token can be replaced.
  let last: string | undefined;
  return () => {
    try {
      last = readFileSync(file, "utf8");
    } catch (error) {
      // Some tools delete a file before they write it again.
      if (last === undefined) throw error;
    }
    return last;
  };
}

function credentialsOfEnvironment(): string[] {
  const { env } = process;
  const files = [
    env.COTERIE_ACCESS_TOKEN_FILE,
    env.COTERIE_SECRET_FILE,
    env.COTERIE_CERT_KEY,
    env.COTERIE_CERT,
  ];
  const read = (file?: string) => {
    try {
      // The read of a named pipe could wait forever.
      return file && statSync(file).isFile() ? readFileSync(file, "utf8") : "";
    } catch {
      return "";
    }
  };
  return [env.COTERIE_ACCESS_TOKEN ?? "", env.COTERIE_SECRET ?? "", ...files.map(read)];
}

function tlsOfEnvironment(): ConnectionOptions["tls"] {
  const read = (file?: string) => (file ? readFileSync(file, "utf8") : undefined);
  const [ca, cert] = [read(process.env.COTERIE_CA), read(process.env.COTERIE_CERT)];
  // The file of the certificate may contain its key.
  return ca || cert ? { ca, cert, key: cert && (read(process.env.COTERIE_CERT_KEY) ?? cert) } : undefined;
}
