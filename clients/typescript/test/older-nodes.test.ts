/** The conformance suite has the refusals of calls without an operation id. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { operation } from "../src/operations.js";
import { throwIfError } from "../src/rpc/connection.js";

void test("only a changed path is blamed on a proxy", () => {
  const advice = /^the node does not have the operation getTube; .*upgrade the nodes$/;
  for (const [problem, message] of [
    [{ code: "bad_request", detail: "call: expected an operationId of" }, advice],
    [{ code: "not_found", detail: "a proxy" }, advice],
    [{ code: "not_found", detail: "a proxy", instance: "/v1/tubes/a/b" }, /^a proxy$/],
    [{ code: "bad_request", detail: "ttl: is too short" }, /^ttl: is too short$/],
  ] as const) {
    const reply = { status: 404, body: { ...problem, definite: true }, index: null, retryAfterS: 0 };
    assert.throws(() => throwIfError(reply, operation("getTube", { tube: "a/b" })), { message });
  }
});
