// Notifications about the results of actions.

import { delayedRequests } from "./api.js";
import { sentence } from "./format.js";
import { Store } from "./hooks.js";
import { html, useEffect } from "./preact.js";
import { Tool } from "./widgets.js";

const VISIBLE_MS = 20_000;
const MAX_LINES = 10;
const toasts = new Store([]);

const dismiss = (toast) => toasts.set(toasts.value.filter((each) => each !== toast));
export const clearToasts = () => toasts.set([]);

/** Report a success, replacing the previous one. `undo` adds a button that reverts the action. */
export function notify(text, undo) {
  const toast = { text, undo };
  toasts.set([...toasts.value.filter((each) => each.isError), toast]);
  setTimeout(() => dismiss(toast), VISIBLE_MS);
}

/** Report a failure, with one line for each item that failed. It stays until it is dismissed. */
export function notifyError({ name, message }, lines = []) {
  if (name !== "AbortError") toasts.set([...toasts.value.slice(-2), { text: sentence(message), lines, isError: true }]);
}

function Toast({ toast }) {
  const { text, lines = [], undo, isError } = toast;
  return html`
    <div class="toast ${isError ? "error" : ""}" role=${isError ? "alert" : undefined}>
      <div>
        ${text}
        ${lines.slice(0, MAX_LINES).map((line) => html`<small>${line}</small>`)}
        ${lines.length > MAX_LINES && html`<small>and ${lines.length - MAX_LINES} more</small>`}
      </div>
      ${undo && html`<button onClick=${() => (dismiss(toast), undo())}>Undo</button>`}
      <${Tool} class="compact" icon="close" label="Dismiss" onClick=${() => dismiss(toast)} />
    </div>
  `;
}

const BusyToast = () => delayedRequests.use() > 0 && html`<div class="toast waiting">The server is busy. Trying again…</div>`;

const List = () => html`
  <div id="toasts" aria-live="polite">
    <${BusyToast} />
    ${toasts.use().map((toast) => html`<${Toast} key=${toast} toast=${toast} />`)}
  </div>
`;

/** The notification of a page that has no others, such as the sign-in page. */
export const BusyNotice = () => html`<div id="toasts" aria-live="polite"><${BusyToast} /></div>`;

const isCovered = new Store(false);
export const Toasts = () => !isCovered.use() && html`<${List} />`;

/** Take over from `Toasts` inside a dialog that fills the window, because everything outside of it is inert. */
export function DialogToasts() {
  useEffect(() => (isCovered.set(true), () => isCovered.set(false)), []);
  return html`<${List} />`;
}
