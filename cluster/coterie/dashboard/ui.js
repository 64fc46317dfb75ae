// The parts that pages are made of. They are plain functions, so that TypeScript checks their arguments.

import htm from "htm";
import { h } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { NONE, number, relative, shorten, time } from "./format.js";
import { may } from "./rights.js";
import { changed, current, href } from "./route.js";

/** @import { ComponentChildren as Content } from "preact" */
/** @import { Params } from "./api.js" */
/** @typedef {"good" | "warning" | "bad" | "info" | "plain"} Tone */

export const html = htm.bind(h);

const TYPING_MS = 250;
const LISTED_MAX = 5;
/** The most entries that the API returns for one object. */
const ALL_MAX = 10_000;

/**
 * @param {string} title
 * @param {Content} subtitle
 * @param {Content} [tools]
 */
export const heading = (title, subtitle, tools) => html`
  <div class="heading">
    <div><h1>${title}</h1><p>${subtitle}</p></div>
    <div class="tools">${tools}</div>
  </div>`;

/**
 * @param {Content} title
 * @param {Content[]} content
 */
export const section = (title, ...content) => html`<section><h2>${title}</h2>${content}</section>`;

/**
 * @param {Content} text
 * @param {string} page
 * @param {Params} params
 */
export const link = (text, page, params) => html`<a href=${href(page, params)}>${text}</a>`;

/**
 * @param {Content} text
 * @param {Tone} tone
 */
export const badge = (text, tone = "plain") => html`<span class="badge ${tone}">${text}</span>`;

/**
 * Return a number that stands out unless it is zero.
 * @param {number | undefined} value
 * @param {Tone} [tone]
 */
export const amount = (value, tone) =>
  !value ? html`<span class="muted">0</span>` : tone ? badge(number(value), tone) : number(value);

/**
 * Return a second line in a cell, if there is a text.
 * @param {Content} text
 */
export const small = (text) => (text ? html`<small>${text}</small>` : null);

/** @param {Content} text */
export const code = (text) => html`<code>${text}</code>`;

/** @param {Content[]} text */
export const hint = (...text) => html`<p class="hint">${text}</p>`;

/**
 * @param {Tone} tone
 * @param {Content[]} text
 */
export const notice = (tone, ...text) =>
  html`<p class="notice ${tone}" role=${tone === "bad" ? "alert" : null}>${text}</p>`;

/** @param {number | null | undefined} ms Since 1970. */
export const moment = (ms) => (ms == null ? NONE : [time(ms), small(relative(ms))]);

/**
 * @param {number} share From 0 to 1.
 * @param {string} text
 */
export const meter = (share, text) =>
  html`${text}<span class="meter"><span style=${{ width: `${Math.min(1, share) * 100}%` }} /></span>`;

/**
 * @param {string} text
 * @param {string} [command] One that creates such an object.
 */
export const empty = (text, command) => html`
  <div class="card empty"><p>${text}</p>${command && hint("Try it: ", code(command))}</div>`;

/**
 * Return `empty` for a list with a filter.
 * @param {string} what In plural.
 * @param {string} command
 * @param {string[]} kinds Those of the rights to read the whole list.
 */
export function nothing(what, command, ...kinds) {
  const { search, prefix, after } = current().query;
  const which = kinds.every((kind) => may(`read ${kind}`)) ? what : `${what} that you may read`;
  if (search || prefix) return empty(`There are no ${which} for “${search ?? prefix}”.`);
  if (after) return empty(`There are no more ${which}.`);
  return which === what ? empty(`There are no ${what} right now.`, command) : empty(`There are no ${which}.`);
}

/**
 * Return how many entries of a long list to show: the usual number, until the user has followed `more`.
 * @param {number} usual
 */
export const shownMax = (usual) => (current().query.all ? ALL_MAX : usual);

/**
 * Return the end of a list that was cut, as a link to the rest.
 * @param {number | undefined} left The number of entries that are not shown.
 * @param {string} [target] By default, this page with all entries.
 */
export function more(left = 0, target) {
  if (left <= 0) return null;
  const { name, query } = current();
  const text = `and ${number(left)} more`;
  if (!target && query.all) return `${text}, which do not fit on a page`;
  return html`<a href=${target ?? href(name, { ...query, all: true })}>${text}</a>`;
}

/**
 * Return the first entries of a list in a cell, one in each line.
 * @template T
 * @param {T[]} entries
 * @param {(entry: T) => Content} line
 * @param {{unlisted?: number, target?: string}} options Further entries, and the address of the whole list.
 */
export function some(entries, line, { unlisted = 0, target } = {}) {
  const lines = entries.slice(0, shownMax(LISTED_MAX)).map((entry) => html`<div>${line(entry)}</div>`);
  return lines.length ? [lines, small(more(entries.length + unlisted - lines.length, target))] : null;
}

/** @param {Record<string, Content>} values By label. */
export const facts = (values) => html`
  <dl class="card facts">
    ${Object.keys(values).map((label) => html`<div><dt>${label}</dt><dd>${values[label] ?? NONE}</dd></div>`)}
  </dl>`;

/**
 * Return a table, or null if there are no rows. On a narrow screen, each row is a card.
 * @template T
 * @param {T[]} rows
 * @param {(row: T) => string | number} keyOf Keeps the focus in its row when the order changes.
 * @param {Record<string, (row: T) => Content>} columns By title.
 */
export function table(rows, keyOf, columns) {
  if (!rows.length) return null;
  const titles = Object.keys(columns).map((title) => html`<th scope="col" data-label=${title}>${title}</th>`);
  const cells = (/** @type {T} */ row) =>
    Object.entries(columns).map(([title, cell], at) => {
      const content = cell(row) ?? NONE;
      return html`<td data-label=${title}>${at ? content : html`<div class="name">${content}</div>`}</td>`;
    });
  return html`
    <div class="card">
      <table>
        <thead><tr>${titles}</tr></thead>
        <tbody>${rows.map((row) => html`<tr key=${keyOf(row)}>${cells(row)}</tr>`)}</tbody>
      </table>
    </div>`;
}

/** @param {Params[string]} next The position after which the next page starts. */
export function pager(next) {
  const { after, search } = current().query;
  return (
    (next || after) &&
    html`
    <nav class="pager" aria-label="Pages of the list">
      ${next && search && hint("The search continues on the next page.")}
      ${after && html`<a class="button" href=${changed({})}>First page</a>`}
      ${next && html`<a class="button" href=${changed({ after: next })}>Next page</a>`}
    </nav>`
  );
}

/** @param {[text: Content, href: string, isCurrent: boolean][]} items */
export const tabs = (items, label = "Views") => html`
  <nav class="tabs" aria-label=${label}>
    ${items.map(([text, target, isOn]) => html`<a href=${target} aria-current=${isOn}>${text}</a>`)}
  </nav>`;

/**
 * Return tabs for related pages.
 * @param {Record<string, string>} pages Their titles by name.
 */
export const pageTabs = (pages) =>
  tabs(Object.entries(pages).map(([name, title]) => [title, href(name), name === current().name]));

/**
 * Return a field that sets a parameter of the address.
 * @param {string} name
 * @param {string} label
 */
export const filter = (name, label, type = "search") => h(Filter, { name, label, type });

/** @param {{name: string, label: string, type: string}} props */
function Filter({ name, label, type }) {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const timer = useRef(0);
  const value = current().query[name] ?? "";
  // An update must not overwrite text that the user is still typing.
  useEffect(() => {
    if (input.current && !timer.current && input.current.value !== value) input.current.value = value;
  });
  const onInput = () => {
    const page = current().name;
    clearTimeout(timer.current);
    timer.current = setTimeout(() => {
      timer.current = 0;
      if (page === current().name) location.replace(changed({ [name]: input.current?.value || null }));
    }, TYPING_MS);
  };
  return html`<input ref=${input} type=${type} aria-label=${label} placeholder=${label}
    maxlength="200" onInput=${onInput} />`;
}

/** @param {Api.LastError} error */
const errorText = ({ type, message }) => [type, message].filter(Boolean).join(": ");

/**
 * Return the start of an error as a second line in a cell.
 * @param {Api.LastError} error
 */
export const errorLine = (error) => small(shorten(errorText(error), 300));

/**
 * Return the section with the last error of a job, schedule or task.
 * @param {Api.LastError} error
 * @param {string | null} [traceback]
 */
export const lastError = (error, traceback) =>
  section(
    "Last error",
    html`<pre class="card bad">${errorText(error)}</pre>`,
    traceback && html`<pre class="card">${traceback}</pre>`,
    hint(`${time(error.at_ms)}, ${relative(error.at_ms)}`, error.worker && `, on ${error.worker}`),
  );
