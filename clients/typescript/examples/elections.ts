import { Client, type Held } from "@coterie/client";

await using client = new Client();

// Send leadership.token with each write, and stop when leadership.signal is aborted.
async function lead(leadership: Held) {
  for await (const leader of client.observe("schedulers", { signal: leadership.signal })) {
    console.log(leader?.value, leader?.token === leadership.token);
    return; // resign
  }
}

await client.election("schedulers", lead, { value: "10.0.0.7:8080" }).done;
