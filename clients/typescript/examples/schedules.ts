import { Client } from "@coterie/client";

await using client = new Client();
const { result } = await client.schedule("weekly").set({
  cron: "0 6 * * MON",
  timezone: "Europe/Berlin",
  tube: "reports",
  body: "sales",
});
console.log(result);
