/** The masking of credentials in errors. The conformance suite has the cases that all clients share. */

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { createPlatform } from "../src/platform/node.js";
import { Connection } from "../src/rpc/connection.js";
import { attemptError } from "../src/services/attempts.js";

function stored(message: string): string | undefined {
  return attemptError(new Error(message), new Connection(createPlatform({}), 10_000, () => {})).message;
}

test("the credentials of the environment are masked before the cut", (t) => {
  const folder = mkdtempSync(join(tmpdir(), "coterie-"));
  t.after(() => rmSync(folder, { recursive: true }));
  process.env.COTERIE_ACCESS_TOKEN = "an-unusual-token";
  process.env.COTERIE_SECRET_FILE = join(folder, "secret");
  writeFileSync(process.env.COTERIE_SECRET_FILE, "the-new-secret, the-old-secret\n");
  const start = "x".repeat(990);
  assert.equal(stored(`${start}the-old-secret an-unusual-token`), `${start}*** ***`);
});

// With quadratic time, this would take hours.
test("masking needs linear time", () => {
  for (const part of ["eyJ", "eyJa.", "-ct_", "://a:", ":", "?password=", "a"])
    assert.ok(stored(`://eyJ${part.repeat(2_000_000)}`));
});
