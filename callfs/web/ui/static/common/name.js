// A name in a place that may be too narrow for it.

import { html, useLayoutEffect, useRef } from "./preact.js";
import { keepShort } from "./short-names.js";

/**
 * Show a name or a path on one line, shortened in the middle if necessary.
 * @param {{text: string, class?: string, dir?: string}} properties
 */
export function Name({ text, class: name = "", dir }) {
  const element = useRef();
  useLayoutEffect(() => keepShort(element.current), [text]);
  return html`<bdi ref=${element} class="short ${name}" dir=${dir}>${text}</bdi>`;
}
