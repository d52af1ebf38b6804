// Modal dialogs. Each one has its own element, so they can be stacked.

import { html, render, useId, useLayoutEffect, useRef } from "./preact.js";
import { route } from "./router.js";
import { Form, Tool } from "./widgets.js";

/** A modal dialog that is open while the component exists. `onClose` is called for Escape and the close button. */
export function Modal({ title, tools, onClose, children, ...attributes }) {
  const element = useRef();
  const id = useId();
  useLayoutEffect(() => {
    const dialog = element.current;
    dialog.showModal();
    dialog.querySelector(".content :is(input:not([type=checkbox]), select, textarea, .buttons button)")?.focus();
    // Closing the element returns the focus to where it was.
    return () => dialog.close();
  }, []);
  function onCancel(event) {
    if (event.target !== element.current) return;
    event.preventDefault();
    onClose();
  }
  // A browser closes the dialog despite preventDefault if Escape is pressed twice.
  const reopen = () => element.current?.isConnected && element.current.showModal();
  return html`
    <dialog ref=${element} aria-labelledby=${id} onCancel=${onCancel} onClose=${reopen} ...${attributes}>
      <header>
        <h2 id=${id}>${title}</h2>
        ${tools}
        <${Tool} class="compact" icon="close" label="Close" onClick=${() => onClose()} />
      </header>
      <div class="content">${children}</div>
    </dialog>
  `;
}

/** The `{close, holdsWork, outlastsUser}` of each open dialog. */
const mounted = new Set();

/** Dismiss the dialogs. Those that hold unsaved work stay open. With `all`, only those that outlast their user do. */
export function closeDialogs({ all = false } = {}) {
  for (const { close, holdsWork, outlastsUser } of [...mounted].reverse()) if (!(all ? outlastsUser : holdsWork)) close();
}
route.addEventListener("change", () => closeDialogs());

/** Render `view(close)` outside the page. Resolve to the value passed to `close`. */
export function mount(view, { holdsWork = false, outlastsUser = false } = {}) {
  const container = document.body.appendChild(document.createElement("div"));
  return new Promise((resolve) => {
    const dialog = { close, holdsWork, outlastsUser };
    function close(value) {
      mounted.delete(dialog);
      render(null, container);
      container.remove();
      resolve(value);
    }
    mounted.add(dialog);
    render(view(close), container);
  });
}

/** Show `content(close)` in a dialog. Resolve to the value passed to `close`, or to undefined if it is dismissed. */
export const showDialog = (title, content, attributes = {}) =>
  mount((close) => html`<${Modal} title=${title} onClose=${close} ...${attributes}>${content(close)}<//>`);

/**
 * Show a form until `submit(values)` succeeds. Its errors appear in the dialog.
 * Resolve to its result, to true if it has none, or to undefined if the user cancels.
 * @type {(title: string, fields: unknown, options: {label: string, danger?: boolean, submit?: (values: any) => unknown}) => Promise<any>}
 */
export const showForm = (title, fields, { label, danger, submit = () => {} }) =>
  showDialog(title, (close) => {
    const finish = async (values) => close((await submit(values)) ?? true);
    return html`<${Form} label=${label} danger=${danger} cancel=${() => close()} submit=${finish}>${fields}<//>`;
  });

/** Confirm a destructive action, and run `submit` if it is given. The focus starts on Cancel. */
export const confirm = (title, text, label, submit) => showForm(title, html`<p>${text}</p>`, { label, danger: true, submit });
