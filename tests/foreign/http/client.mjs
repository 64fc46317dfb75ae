// Sends requests with node:http; see tests/net/test_standard_clients.py.

import { readFileSync } from "node:fs";
import { Agent, request } from "node:http";
import { text } from "node:stream/consumers";

const agent = new Agent({ keepAlive: true, maxSockets: 1 });
const HEADERS = {
  expect: { Expect: "100-continue" },
  h2c: { Connection: "Upgrade", Upgrade: "h2c" },
  websocket: {
    Connection: "Upgrade",
    Upgrade: "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
  },
};

for (const line of readFileSync(0, "utf8").split("\n").filter(Boolean)) {
  const [mode, method, url, ...words] = line.split(" ");
  const body = words.join(" ");
  const result = await new Promise((resolve, reject) => {
    const sent = request(url, { method, agent, headers: HEADERS[mode] });
    sent.on("error", reject);
    sent.on("response", (response) => {
      text(response).then((all) => resolve(`${response.statusCode} ${all.trim()}`), reject);
    });
    sent.on("upgrade", (response, socket) => {
      socket.destroy();
      resolve(`${response.statusCode} `);
    });
    if (mode === "expect") {
      sent.on("continue", () => sent.end(body));
    } else if (mode === "stream" || mode === "h2c") {
      sent.write(body);
      sent.end();
    } else {
      sent.end(body);
    }
  });
  console.log(result);
}
agent.destroy();
