// The rights of the user. They only decide what the page offers: the node checks every request.

const VERBS = ["read", "use", "admin"];

/** @type {Api.Reads["/v1/whoami"]} */
export const identity = { principal: "", roles: [], rights: [], expires_ms: null, expires_soon: false };

/**
 * Return whether the user has a right, such as `use jobs/mail`.
 * @param {string} need
 */
export function may(need) {
  const wanted = parse(need);
  return identity.rights
    .map(parse)
    .some(
      ({ level, kind, name }) =>
        level >= wanted.level && ["*", wanted.kind].includes(kind) && wanted.name.startsWith(name),
    );
}

export const isReadOnly = () =>
  identity.principal !== "" && identity.rights.every((right) => right.startsWith("read "));

/** @param {string} right */
function parse(right) {
  const [, verb, kind, name] = /^(\w+) ([^/]+)\/?(.*)$/s.exec(right) ?? [];
  return { level: VERBS.indexOf(verb), kind, name };
}
