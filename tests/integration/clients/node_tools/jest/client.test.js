const { Client, isProblem } = require("@coterie/client");

let client;
beforeEach(() => (client = new Client()));
afterEach(() => client.close());

test("a lock is exclusive", async () => {
  const lock = await client.lock("jest");
  const error = await client.lock("jest", { waitMs: 0 }).catch((error) => error);
  await lock.release();
  expect(isProblem(error, "lock_held")).toBe(true);
});

// In Jest, the objects of Node.js are not instances of the global classes.
test("a buffer is put as bytes", async () => {
  await client.put("jest", Buffer.from([0, 255]));
  const job = await new Promise((handle) => client.worker("jest", handle));
  expect([...job.body]).toEqual([0, 255]);
});

test("the error of a handler keeps its type", async () => {
  const { job } = await client.put("jest-errors", "a");
  let quiet;
  // An earlier close would excuse the error.
  await new Promise((onError) => {
    quiet = new Client({ onError });
    quiet.worker("jest-errors", () => require("node:fs").readFileSync(1n));
  });
  await quiet.close();
  const { last_error: error, traceback } = await client.call("getJob", { job });
  expect([error.type, traceback]).toEqual(["TypeError", expect.stringContaining("client.test.js")]);
});
