// Start any number of replicas: node app.mjs

import { Client } from "@coterie/client";
import cron from "node-cron";
import { coterieCoordinator } from "./coordinator.mjs";

const client = new Client();
cron.setRunCoordinator(coterieCoordinator(client, "cron/shop/"));

function sendReport({ date }) {
  console.log(`report for ${date.toISOString()}`);
}

const report = cron.schedule(process.env.SCHEDULE ?? "0 * * * *", sendReport, {
  name: "report", // the same in all replicas
  distributed: true,
  timezone: "UTC", // otherwise replicas in different zones have different ticks
});
report.on("execution:skipped", ({ date, reason }) => console.log(`skipped ${date.toISOString()}: ${reason}`));

process.once("SIGTERM", async () => {
  await cron.shutdown();
  await client.close();
});
