// A PDF document in the viewer.

import { request, urlOf } from "../common/api.js";
import { sizeText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { html, useState } from "../common/preact.js";
import { Loaded } from "../common/widgets.js";
import { screenRendition } from "./pictures.js";
import { Notice } from "./viewer-notice.js";
import { useRetry } from "./viewer-retry.js";

/** @typedef {{path: string, name: string, size: number, etag: string}} Entry */

const MAX_FRAMED_BYTES = 64 * 1024 * 1024;

/** @param {{entry: Entry}} properties */
function Framed({ entry }) {
  // Stored content cannot be framed, but a local copy can.
  const result = useLoad(async (/** @type {AbortSignal} */ signal) => {
    const bytes = await (await request("GET", urlOf(entry.path), { signal })).arrayBuffer();
    signal.throwIfAborted();
    const url = URL.createObjectURL(new Blob([bytes], { type: "application/pdf" }));
    signal.addEventListener("abort", () => URL.revokeObjectURL(url));
    return url;
  });
  return html`<${Loaded} result=${result}>${(/** @type {string} */ url) => html`<iframe src=${url} title=${entry.name} />`}<//>`;
}

/**
 * Show the server's picture of the first page, if it can make one.
 * @param {{entry: Entry, reason: string}} properties
 */
function FirstPage({ entry, reason }) {
  const [state, setState] = useState("loading");
  const src = urlOf(entry.path, { thumbnail: screenRendition(), etag: entry.etag }).href;
  const { retry, isWaiting, refusal } = useRetry(src);
  if (refusal) return html`<${Notice} entry=${entry} text=${refusal} />`;
  return html`
    ${state !== "failed" && !isWaiting && html`<img class="document" src=${src} alt="The first page" onLoad=${() => setState("shown")} onError=${() => retry() || setState("failed")} />`}
    <${Notice} entry=${entry} text=${state === "shown" ? `${reason} This is only the first page.` : reason} canOpen=${navigator.pdfViewerEnabled} />
  `;
}

// Phones and tablets that have a PDF viewer use it only for a whole tab. Their frames show one page, or none.
export const canFramePdf = () => navigator.pdfViewerEnabled && !matchMedia("(pointer: coarse)").matches;

/** @param {{entry: Entry}} properties */
export function Pdf({ entry }) {
  if (!canFramePdf()) return html`<${FirstPage} entry=${entry} reason="This browser cannot show a whole PDF here." />`;
  if (entry.size <= MAX_FRAMED_BYTES) return html`<${Framed} entry=${entry} />`;
  return html`<${FirstPage} entry=${entry} reason="A PDF of ${sizeText(entry.size)} is too large to show here." />`;
}
