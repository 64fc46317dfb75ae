// Tokens, roles, and who uses how much.

import { button } from "../actions.js";
import { bytes, exactBytes, number } from "../format.js";
import { identity, may } from "../rights.js";
import {
  badge,
  code,
  empty,
  filter,
  heading,
  hint,
  meter,
  moment,
  nothing,
  notice,
  pageTabs,
  pager,
  table,
} from "../ui.js";

/** @import { Page } from "../route.js" */

/** @type {Page} */
export async function tokens(reader, { prefix, after }) {
  const { rows, next } = await reader.list("/v1/tokens", { prefix, after }, (page) => page.tokens);
  return [
    top("Tokens"),
    table(rows, (row) => row.id, {
      Token: (row) => row.id,
      Principal: (row) => row.principal,
      Roles: (row) => row.roles.map((role) => [badge(role), " "]),
      Expires: (row) => (row.expires_ms ? moment(row.expires_ms) : "never"),
      Actions: deleteToken,
    }) ?? nothing("tokens", "coterie tokens create alice --role reader", "access"),
    pager(next),
  ];
}

/** @type {Page} */
export async function roles(reader, { prefix, after }) {
  const { rows, next } = await reader.list("/v1/roles", { prefix, after }, (page) => page.roles);
  return [
    top("Roles"),
    table(rows, (row) => row.role, {
      Role: (row) => row.role,
      Rights: (row) => listed(row.rights),
      "Requests per second": (row) => (row.rate ? number(row.rate) : "no limit"),
      Memory: (row) => (row.memory_limit ? exactBytes(row.memory_limit) : "no limit"),
    }) ?? nothing("custom roles", 'coterie roles set mailer "use jobs/mail"', "access"),
    pager(next),
    hint("The roles admin and reader always exist."),
  ];
}

/** @type {Page} */
export async function usage(reader, { prefix = "" }) {
  const { node, shares } = await reader.get("/v1/usage", { all: may("read cluster") });
  const rows = shares.filter((row) => row.principal.startsWith(prefix));
  return [
    top("Usage"),
    table(rows, (row) => `${row.quota} ${row.principal} ${row.address}`, {
      Quota: (row) => row.quota,
      Principal: (row) => row.principal || (row.address ? `No token, at ${row.address}` : "All clients"),
      Used: ({ quota, used, limit }) => {
        const format = quota.endsWith("-bytes") ? bytes : number;
        return meter(used / (limit || 1), `${format(used)} of ${format(limit)}`);
      },
    }) ??
      empty(`No principal with such a name${may("read cluster") ? "" : " that you may see"} uses anything.`),
    hint(`At node ${node}. A principal may take at most as much of each quota as remains for the others.`),
  ];
}

/** @param {string} title */
const top = (title) => [
  heading(
    title,
    identity.principal && [`You are ${identity.principal}, with the rights `, listed(identity.rights)],
    filter("prefix", "Name starts with"),
  ),
  pageTabs({ tokens: "Tokens", roles: "Roles", usage: "Usage" }),
  !identity.principal &&
    notice(
      "warning",
      "Access control is off: every client may do everything, and there is no audit log. To turn it on, start each node with ",
      code("coterie serve --access on"),
      ". A cluster of ",
      code("coterie dev"),
      " is only for your own machine, and has none.",
    ),
];

/** @param {string[]} rights */
const listed = (rights) => rights.map((right) => [code(right), " "]);

/** @param {Api.TokenView} token */
const deleteToken = ({ id, principal }) =>
  button({
    label: "Delete",
    question: `Delete token “${id}” of ${principal}?`,
    effect: `All further requests with it are refused, including keepalives. This cannot be undone. The schedules of ${principal} continue.`,
    needs: ["admin access"],
    isDangerous: true,
    async run(send) {
      await send("DELETE /v1/tokens/{id}", { id });
      return `Token “${id}” was deleted.`;
    },
  });
