import type { ProblemDocument } from "../api.js";

const UPGRADE_HINT = "if the client is newer than the node, upgrade the nodes";

/**
 * Return a problem document, with another `detail` if the node may lack a part of the request. An older node takes a
 * new operation for a wrong path, and a new field for a misspelt one.
 */
export function withUpgradeHint(
  problem: ProblemDocument,
  { call, name }: { call: string; name?: string },
): ProblemDocument {
  const { code, detail = "", instance } = problem as Partial<ProblemDocument>;
  const sent = call.split("?")[0]!;
  // A proxy has changed the path, so the node's own advice is right.
  if (instance && instance.split("/").length !== sent.split("/").length) return problem;
  if (
    code === "not_found" ||
    code === "method_not_allowed" ||
    detail.startsWith("call: expected an operationId")
  )
    return { ...problem, detail: `the node does not have the operation ${name ?? sent}; ${UPGRADE_HINT}` };
  const isUnknown = code === "bad_request" && /is an unknown |is not an operation /.test(detail);
  return isUnknown ? { ...problem, detail: `${detail}; ${UPGRADE_HINT}` } : problem;
}
