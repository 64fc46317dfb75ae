// Buttons that change the cluster. Each asks once, and names what will happen.

import { h, render } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { Problem, Reader, pathOf, request } from "./api.js";
import { sentence } from "./format.js";
import { identity, may } from "./rights.js";
import { code, hint, html, notice } from "./ui.js";

/** @import { ComponentChildren as Content } from "preact" */
/** @typedef {(call: string, params: import("./api.js").Params, body?: object) => Promise<any>} Send */
/**
 * @typedef {object} Action
 * @property {string} label Text of the button.
 * @property {string} question
 * @property {string | ((reader: Reader) => Promise<Content>)} effect What will happen. Closing the dialog ends its reads.
 * @property {Content} [fields] Inputs with names.
 * @property {string[]} needs Rights.
 * @property {boolean} [isDangerous] It cannot be undone.
 * @property {(send: Send, fields: FormData) => Promise<string>} run Returns the message for the user.
 */

const TOAST_MS = 6_000;
const holder = /** @type {HTMLElement} */ (document.getElementById("dialog"));
const toast = /** @type {HTMLElement} */ (document.getElementById("toast"));

/**
 * Return the button of an action. Without the rights, it only explains them.
 * @param {Action} action
 */
export function button(action) {
  const missing = action.needs.find((need) => !may(need));
  // The dialog is outside the page, so an update cannot change the action that the user confirms.
  const ask = () => {
    const id = crypto.getRandomValues(new Uint32Array(4)).join("-");
    render(h(Confirmation, { key: id, id, action, missing }), holder);
  };
  return html`<button class=${missing ? "locked" : action.isDangerous ? "danger" : ""} aria-haspopup="dialog"
    title=${missing ? `Needs the right “${missing}”` : action.question} onClick=${ask}>${action.label}</button>`;
}

/**
 * Return an input for a dialog.
 * @param {string} label
 * @param {string} name
 * @param {object} attributes
 */
export const field = (label, name, attributes) =>
  html`<label class="field">${label}<input name=${name} autocomplete="off" ...${attributes} /></label>`;

/** @param {{id: string, action: Action, missing?: string}} props `id` is for the Idempotency-Key. */
function Confirmation({ id, action, missing }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  // With other values, it is another request, which needs another key.
  const edits = useRef(0);
  // Each request of an action has its own key, which is the same in the next attempt.
  const step = useRef(0);
  const [reads] = useState(() => new AbortController());
  const [effect, setEffect] = useState(/** @type {Content} */ (null));
  const [error, setError] = useState("");
  const [isBusy, setBusy] = useState(false);
  const close = () => dialog.current?.close();

  useLayoutEffect(() => {
    dialog.current?.showModal();
    if (missing)
      setEffect(
        html`<p>${identity.principal} may not do this. It needs a role with the right ${code(missing)}.</p>`,
      );
    else if (typeof action.effect === "string") setEffect(html`<p>${action.effect}</p>`);
    else
      action.effect(new Reader(reads.signal)).then(setEffect, (error) => setError(sentence(error.message)));
  }, []);
  // If the action cannot be undone, the focus stays on Back, so that a second Enter does not confirm it.
  useLayoutEffect(() => {
    const first = dialog.current?.querySelector(/** @type {"input"} */ ("input, .primary"));
    if (effect && !action.isDangerous) first?.focus();
  }, [effect]);

  /** @type {Send} */
  async function send(call, params, body) {
    const [method, template] = call.split(" ");
    const key = `${id}-${edits.current}-${step.current++}`;
    const headers = { "Content-Type": "application/json", "Idempotency-Key": key };
    const response = await request(pathOf(template, params), { method, headers, body: JSON.stringify(body) });
    return response.status === 204 ? null : response.json();
  }

  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  async function confirm(event) {
    event.preventDefault();
    step.current = 0;
    setBusy(true);
    toast.replaceChildren();
    try {
      const message = await action.run(send, new FormData(event.target));
      close();
      announce(message);
    } catch (error) {
      const doubt =
        error instanceof Problem && error.isDefinite ? "" : " It may have happened. It is safe to try again.";
      const message = sentence(/** @type {Error} */ (error).message) + doubt;
      if (dialog.current?.open) setError(message);
      else announce(message);
    }
    setBusy(false);
    dispatchEvent(new Event("refresh"));
  }

  return html`
    <dialog ref=${dialog} aria-labelledby="question" aria-describedby="effect" onClose=${() => reads.abort()}>
      <h2 id="question">${action.question}</h2>
      <div id="effect">${effect ?? (!error && hint("Loading…"))}</div>
      <form onInput=${() => edits.current++} onSubmit=${confirm}>
        ${!missing && action.fields}
        ${error && notice("bad", error)}
        <div class="tools">
          <button type="button" autofocus onClick=${close}>Back</button>
          <button class="primary ${action.isDangerous ? "danger" : ""}"
            disabled=${Boolean(missing) || !effect || isBusy}>${action.label}</button>
        </div>
      </form>
    </dialog>`;
}

/** @param {string} message */
function announce(message) {
  toast.textContent = message;
  toast.animate({ opacity: [1, 1, 0], offset: [0, 0.95] }, TOAST_MS);
}
