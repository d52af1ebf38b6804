// The buttons and the drop zone that start uploads, and the panel that shows their progress.

import { countText, durationText, numberText, sizeText } from "../common/format.js";
import { Store, useEvent } from "../common/hooks.js";
import { html, useEffect, useRef, useState } from "../common/preact.js";
import { notifyError } from "../common/toasts.js";
import { ReplaceWarning } from "../files/conflicts.js";
import { filesOf, Uploads } from "./queue.js";
import { discard, matches, unfinished } from "./sending.js";

const MAX_SHOWN_PROBLEMS = 20;
const MAX_SHOWN_CONFLICTS = 3;
const FINISHED_VISIBLE_MS = 20_000;
const progress = new Store();
const update = () => progress.set();

export const uploads = new Uploads(update);
setInterval(() => uploads.busy && update(), 500);
addEventListener("beforeunload", (event) => uploads.busy && event.preventDefault());

const upload = (files, folder) => uploads.addAll(files, folder).catch(notifyError);

/** A hidden file input, and optionally the button that opens it. `button` is called with the click handler. */
function Picker({ id, onFiles, button, ...attributes }) {
  const input = useRef();
  function onChange({ target }) {
    onFiles([...target.files]);
    target.value = "";
  }
  return html`
    ${button?.(() => input.current.click())}
    <input id=${id} ref=${input} type="file" multiple hidden onChange=${onChange} ...${attributes} />
  `;
}

export const pickFiles = () => document.getElementById("pick-files").click();
export const pickFolder = () => document.getElementById("pick-folder").click();

/** The inputs behind `pickFiles` and `pickFolder`, and the drop zone. */
export function UploadInputs({ folder, isEnabled }) {
  const onFiles = (files) => upload(files.map((file) => ({ file, path: `/${file.webkitRelativePath || file.name}` })), folder);
  return html`
    ${isEnabled && html`<${Picker} id="pick-files" onFiles=${onFiles} /><${Picker} id="pick-folder" onFiles=${onFiles} webkitdirectory />`}
    <${DropZone} folder=${folder} isEnabled=${isEnabled} />
  `;
}

/** Uploads the files that are dropped anywhere on the page. */
function DropZone({ folder, isEnabled }) {
  const [depth, setDepth] = useState(0);
  const forFiles = (job) => (event) => {
    if (!event.dataTransfer?.types.includes("Files")) return;
    event.preventDefault();
    job(event);
  };
  useEvent("dragenter", forFiles(() => setDepth((count) => count + 1)));
  useEvent("dragleave", forFiles(() => setDepth((count) => count - 1)));
  useEvent("dragover", forFiles(() => {}));
  useEvent("drop", forFiles(({ dataTransfer }) => {
    setDepth(0);
    if (isEnabled) upload(filesOf(dataTransfer), folder);
    else notifyError(new Error("You cannot add files here."));
  }));
  return depth > 0 && html`<div id="drop-here">${isEnabled ? "Drop files and folders here" : "You cannot add files here"}</div>`;
}

function resumeWith(files) {
  for (const file of files) {
    const saved = unfinished().find((each) => matches(file, each));
    if (saved) uploads.add({ ...saved, file });
    else notifyError(new Error(`${file.name} is not the interrupted file, or has changed since.`));
  }
}

const Interrupted = ({ saved }) => html`
  <li>
    <p>The upload of ${saved.path} was interrupted. Choose the file again to resume.</p>
    <${Picker} onFiles=${resumeWith} button=${(open) => html`<button onClick=${open}>Choose the file</button>`} />
    <button onClick=${() => (discard(saved), update())}>Discard</button>
  </li>
`;

const Conflicts = ({ conflicts }) => html`
  <div class="conflicts">
    <p>${conflicts.length === 1 ? `${conflicts[0].path} already exists.` : `${countText(conflicts.length, "file")} already exist.`}</p>
    ${conflicts.length > 1 && conflicts.slice(0, MAX_SHOWN_CONFLICTS).map(({ path }) => html`<small class="hint">${path}</small>`)}
    ${conflicts.length > MAX_SHOWN_CONFLICTS && html`<small class="hint">and ${numberText(conflicts.length - MAX_SHOWN_CONFLICTS)} more</small>`}
    <${ReplaceWarning} paths=${conflicts.map(({ path }) => path)} />
    <button class="main" onClick=${() => uploads.resolveConflicts({ keepsBoth: true })}>Keep both</button>
    <button class="danger" onClick=${() => uploads.resolveConflicts({ replace: true })}>Replace</button>
    <button onClick=${() => uploads.skipConflicts()}>Skip</button>
  </div>
`;

function stateOf({ busy, paused, offline, isServerBusy, total, failed, conflicts, skipped }) {
  if (busy && isServerBusy && !offline) return paused ? "Paused: the server is busy" : "The server is busy. Waiting…";
  if (busy) return paused ? "Paused" : offline ? "Waiting for the connection…" : `Uploading ${countText(total.files, "file")}`;
  if (failed.length) return `${countText(failed.length, "upload")} failed`;
  if (conflicts.length) return `${countText(conflicts.length, "file")} not uploaded yet`;
  if (skipped) return `${countText(skipped, "file")} skipped`;
  return total.files ? "Uploads finished" : "Unfinished uploads";
}

function detailOf({ busy, paused, offline, isServerBusy, total, stored, sent, speed }) {
  const parts = [`${numberText(stored.files)} of ${numberText(total.files)}`, `${sizeText(busy ? sent : stored.bytes)} of ${sizeText(total.bytes)}`];
  if (busy && !paused && !offline && !isServerBusy && speed) parts.push(`${sizeText(speed)}/s, ${durationText((total.bytes - sent) / speed)} left`);
  return parts.join(" · ");
}

export function UploadPanel() {
  progress.use();
  const [isDismissed, setDismissed] = useState(false);
  const { busy, paused, total, sent, conflicts, failed } = uploads;
  const interrupted = busy || isDismissed ? [] : unfinished();
  const isAllStored = !busy && total.files > 0 && uploads.stored.files === total.files;
  useEffect(() => {
    const timer = isAllStored && setTimeout(() => uploads.busy || uploads.cancel(), FINISHED_VISIBLE_MS);
    return () => clearTimeout(timer);
  }, [isAllStored]);
  if (!total.files && !interrupted.length) return null;
  function close() {
    setDismissed(!busy);
    uploads.cancel();
  }
  return html`
    <section id="uploads" aria-label="Uploads">
      <header>
        <strong role="status">${stateOf(uploads)}</strong>
        ${busy && html`<button onClick=${() => (paused ? uploads.resume() : uploads.pause())}>${paused ? "Resume" : "Pause"}</button>`}
        ${!busy && failed.length > 0 && html`<button onClick=${() => uploads.retryFailed()}>Retry</button>`}
        <button onClick=${close}>${busy ? "Cancel" : "Close"}</button>
      </header>
      ${total.files > 0 && html`
        <progress max="1" value=${busy ? sent / Math.max(total.bytes, 1) : uploads.stored.files / total.files} aria-label="All uploads" />
        <p class="hint">${detailOf(uploads)}</p>
      `}
      ${!busy && conflicts.length > 0 && html`<${Conflicts} conflicts=${conflicts} />`}
      <ul>
        ${failed.slice(-MAX_SHOWN_PROBLEMS).map(({ path, error }) => html`<li class="problem">${path}: ${error.message}</li>`)}
        ${interrupted.map((saved) => html`<${Interrupted} key=${saved.url} saved=${saved} />`)}
      </ul>
    </section>
  `;
}
