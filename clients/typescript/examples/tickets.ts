import { Client } from "@coterie/client";

await using client = new Client();
await using provider = await client.session({ name: "gpu host 7" });
await provider.issue("gpus", "host7-gpu1", "10.0.0.7:9000");

await using claim = await client.claim("gpus", { waitMs: 30_000 });
console.log(claim.ticket, claim.data, claim.issuer === provider.id);
