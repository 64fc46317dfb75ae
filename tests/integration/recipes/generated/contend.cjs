// Two sessions contend for a lock, with a generated client.
const { Configuration, LocksApi, SessionsApi } = require("./client/index.js");

const configuration = new Configuration({ basePath: process.argv[2] });
const locks = new LocksApi(configuration);
const open = () => new SessionsApi(configuration).openSession({ openSessionBody: { ttl: "1h" } });

async function acquire({ session }) {
  try {
    await locks.acquireLock({ name: "orders", acquireLockBody: { session, hold: 1, wait: "1h", poll: "10ms" } });
    console.log("granted");
  } catch (error) {
    console.log((await error.response.text()).trim());
  }
}

async function main() {
  const [first, second] = [await open(), await open()];
  await acquire(first);
  await acquire(second);
  await locks.releaseLock({ name: "orders", releaseLock: { session: first.session, hold: 1 } });
  await acquire(second);
}

main();
