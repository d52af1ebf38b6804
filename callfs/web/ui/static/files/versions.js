// Lists, previews, downloads and restores the earlier versions of a file.

import { request, urlOf } from "../common/api.js";
import { confirm, showDialog } from "../common/dialogs.js";
import { exactDateText, numberText, sizeText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { usePages } from "../common/pages.js";
import { html, useState } from "../common/preact.js";
import { notify } from "../common/toasts.js";
import { Action, Loaded } from "../common/widgets.js";
import { authorText } from "./device-names.js";
import { isFolder, isVector, kindOf } from "./kinds.js";
import { markModified, restore, saveAs } from "./operations.js";
import { CANNOT_SHOW } from "./preview-gaps.js";
import { MAX_TEXT_BYTES, textOf } from "./text.js";
import { canFramePdf } from "./viewer-pdf.js";

/**
 * An item of the history, with a `label` that tells it from those of the same time.
 * @typedef {{path: string, name: string, version: string, label: string, kind: string, size: number, mtime: string, retained_at: string, retained_by: string, device: import("./device-names.js").Device}} Version
 */

const MAX_PREVIEW_BYTES = 64 * 1024 * 1024;
// A local copy has this page's origin, so it must not have a type that the browser would run.
const INERT = "application/octet-stream";

/**
 * Request the content. The session cookie does not cover the history, so the browser cannot load it directly.
 * @param {Version} item
 * @param {AbortSignal} [signal]
 */
const open = ({ path, version }, signal) => request("GET", urlOf(path, { version }, "history"), { signal });

/** @type {(response: Response, type: string) => Promise<string>} */
const localUrl = async (response, type) => URL.createObjectURL(new Blob([await response.blob()], { type }));

/** @param {Version} item */
async function download(item) {
  const url = await localUrl(await open(item), INERT);
  saveAs(url, item.name);
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}

/**
 * Restore a version after a confirmation. Return whether that was done.
 * @param {Version} item
 */
async function bringBack(item) {
  const text = `${item.name} gets its content from ${exactDateText(item.mtime)} (${item.label.toLowerCase()}). The current content becomes a version.`;
  if (!(await confirm("Restore this version?", text, "Restore", () => restore(item, { overwrite: true })))) return false;
  markModified();
  notify(`Restored a version of ${item.name}.`);
  return true;
}

/** @param {{url: string, name: string}} properties */
function Picture({ url, name }) {
  const [hasFailed, setFailed] = useState(false);
  return hasFailed ? html`<p role="alert">${CANNOT_SHOW}</p>` : html`<img src=${url} alt=${name} onError=${() => setFailed(true)} />`;
}

/**
 * Return the preview of a version, or null if it has none.
 * @param {Version} item
 * @param {AbortSignal} signal
 */
async function loadPreview(item, signal) {
  const kind = isVector(item) ? "text" : kindOf(item);
  if (["text", "file"].includes(kind) && item.size <= MAX_TEXT_BYTES) {
    const { text, looksBinary } = await textOf(await open(item, signal));
    return looksBinary ? null : html`<pre tabindex="0">${text}</pre>`;
  }
  const isFramed = kind === "pdf" && canFramePdf();
  if ((kind !== "image" && !isFramed) || item.size > MAX_PREVIEW_BYTES) return null;
  const url = await localUrl(await open(item, signal), isFramed ? "application/pdf" : INERT);
  signal.addEventListener("abort", () => URL.revokeObjectURL(url));
  // Chromium's list of pages would take half of the dialog's width.
  return isFramed ? html`<iframe src="${url}#navpanes=0" title=${item.name} />` : html`<${Picture} url=${url} name=${item.name} />`;
}

/** @param {{item: Version}} properties */
const Facts = ({ item }) => html`
  <small>${item.label}, ${sizeText(item.size)}, ${item.kind} by <bdi>${authorText(item.retained_by, item.device)}</bdi></small>
`;

/** @param {{item: Version, close: () => void}} properties */
function Preview({ item, close }) {
  const result = useLoad((/** @type {AbortSignal} */ signal) => loadPreview(item, signal));
  const shown = (/** @type {unknown} */ content) => content ?? html`<p>No preview is available. Download this version to open it.</p>`;
  return html`
    <p class="hint">${exactDateText(item.mtime)}<br /><${Facts} item=${item} /></p>
    <${Loaded} result=${result}>${shown}<//>
    <div class="buttons">
      <${Action} run=${() => download(item)}>Download<//>
      <${Action} run=${async () => (await bringBack(item)) && close()}>Restore<//>
    </div>
  `;
}

/** @param {Version} item */
const showPreview = (item) =>
  showDialog(`Earlier version of ${item.name}`, (/** @type {() => void} */ close) => html`<${Preview} item=${item} close=${close} />`, { class: "wide version" });

/** @param {{entry: {path: string, etag: string}}} properties */
export function Versions({ entry: { path, etag } }) {
  const result = usePages((/** @type {string} */ cursor) => urlOf(path, { cursor }, "history"), "items", [path, etag]);
  /** @param {Version} item */
  const row = (item) => html`
    <li key=${item.version}>
      <span>${exactDateText(item.mtime)}<${Facts} item=${item} /></span>
      <button onClick=${() => showPreview(item)}>Preview</button>
      <${Action} run=${() => download(item)}>Download<//>
      <${Action} run=${() => bringBack(item)}>Restore<//>
    </li>
  `;
  /** @param {Version[]} items */
  function list(items) {
    const files = items.filter((each) => !isFolder(each)).sort((a, b) => b.retained_at.localeCompare(a.retained_at));
    if (!files.length) return html`<p class="hint">No earlier versions. The folder's policy decides whether they are kept.</p>`;
    const labeled = files.map((each, index) => ({ ...each, label: index ? `${numberText(index + 1)} versions ago` : "Previous version" }));
    return html`<ul class="items" aria-label="Versions">${labeled.map(row)}</ul>`;
  }
  return html`<h3>Versions</h3><${Loaded} result=${result}>${list}<//>${result.more}`;
}
