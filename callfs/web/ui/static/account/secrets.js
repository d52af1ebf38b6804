// Dialogs with a secret that the server does not return again.

import { Modal, mount } from "../common/dialogs.js";
import { useEvent } from "../common/hooks.js";
import { html } from "../common/preact.js";

/** @param {object} attributes */
function SecretModal(attributes) {
  useEvent("beforeunload", (/** @type {Event} */ event) => event.preventDefault());
  return html`<${Modal} ...${attributes} />`;
}

/**
 * Like `showDialog`, but the Back button leaves the dialog open, and the browser asks before it leaves the page.
 * Escape and the close button wait for `mayDismiss` to resolve to a true value.
 * @type {(title: string, content: (close: () => void) => unknown, options?: {mayDismiss?: () => unknown, class?: string}) => Promise<unknown>}
 */
export function showOnce(title, content, { mayDismiss = () => true, ...attributes } = {}) {
  /** @param {() => void} close */
  function view(close) {
    const dismiss = async () => (await mayDismiss()) && close();
    return html`<${SecretModal} title=${title} onClose=${dismiss} ...${attributes}>${content(close)}<//>`;
  }
  return mount(view, { holdsWork: true });
}
