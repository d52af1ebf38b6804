// The buttons and the drop zone that start uploads, and the panel that shows their progress.

import { confirm } from "../common/dialogs.js";
import { countText, durationText, numberText, sentence, sizeText } from "../common/format.js";
import { Store, useEvent } from "../common/hooks.js";
import { nameOf } from "../common/paths.js";
import { html, useEffect, useRef, useState } from "../common/preact.js";
import { notifyError } from "../common/toasts.js";
import { trackUnfinished } from "../common/unfinished.js";
import { ReplaceWarning } from "../files/conflicts.js";
import { absent, prepare, replaceGone } from "./destination.js";
import { discard, renumber, send } from "./sending.js";
import { dropped, picked } from "./sources.js";
import { Uploads } from "./uploads.js";

const MAX_SHOWN_CAUSES = 20;
const MAX_SHOWN_NAMES = 3;
const NAMES_PER_STEP = 200;
const FINISHED_VISIBLE_MS = 20_000;
const RENDER_DELAY_MS = 50;
const SPEED_WINDOW_MS = 5000;
/** Whether the panel was last rendered as busy. */
const progress = new Store(false);
let renderTimer;

/** Render the panel soon, and once for many changes. A result that no longer holds goes at once. */
function update() {
  if (uploads.busy && !progress.value) progress.set(true);
  renderTimer ??= setTimeout(() => {
    renderTimer = undefined;
    progress.set(uploads.busy);
  }, RENDER_DELAY_MS);
}

function confirmChanged(text, count) {
  const action = count === 1 ? "Upload the changed file" : "Upload the changed files";
  return confirm(`${action}?`, text, action);
}

export const uploads = new Uploads({ send, discard, prepare, absent }, update, confirmChanged);
const { queue } = uploads;
setInterval(() => uploads.busy && update(), 500);
addEventListener("beforeunload", (event) => uploads.busy && event.preventDefault());
trackUnfinished(() => {
  const missing = uploads.batches.reduce((sum, batch) => sum + batch.missing, 0);
  const later = uploads.isForgetful ? "" : " To continue, sign in again in this browser and choose the same files.";
  if (missing) return `The upload stops, with ${countText(missing, "file")} still missing.${later}`;
  if (uploads.busy) return "An upload is in progress, and stops.";
  return uploads.elsewhere.size > 0 && `The upload in another tab stops.${later}`;
});

function upload(choice, folder) {
  if (!uploads.busy) uploads.clearFinished();
  uploads.add(choice, folder).catch(notifyError);
}

/** A hidden file input, and optionally the button that opens it. `button` is called with the click handler. */
function Picker({ id, onChoice, button, ...attributes }) {
  const input = useRef();
  function onChange({ target }) {
    onChoice(picked([...target.files]));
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
  const onChoice = (choice) => upload(choice, folder);
  return html`
    ${isEnabled && html`<${Picker} id="pick-files" onChoice=${onChoice} /><${Picker} id="pick-folder" onChoice=${onChoice} webkitdirectory />`}
    <${DropZone} folder=${folder} isEnabled=${isEnabled} />
  `;
}

/** Uploads the files that are dropped on the page: into the folder under the pointer, or else into the open one. */
function DropZone({ folder, isEnabled }) {
  const [depth, setDepth] = useState(0);
  const [pointedAt, setPointedAt] = useState();
  const folderAt = ({ target }) => target.closest?.("[data-folder]")?.dataset.folder;
  const forFiles = (job) => (event) => {
    if (!event.dataTransfer?.types.includes("Files")) return;
    event.preventDefault();
    job(event);
  };
  useEvent("dragenter", forFiles(() => setDepth((count) => count + 1)));
  useEvent("dragleave", forFiles(() => setDepth((count) => count - 1)));
  useEvent("dragover", forFiles((event) => setPointedAt(folderAt(event))));
  useEvent("drop", forFiles((event) => {
    setDepth(0);
    if (folderAt(event) || isEnabled) upload(dropped(event.dataTransfer), folderAt(event) ?? folder);
    else notifyError(new Error("You cannot add files here."));
  }));
  const text = isEnabled ? "Drop files and folders here" : "You cannot add files here";
  return depth > 0 && html`<div id="drop-here"><span>${pointedAt ? html`Upload into <bdi>${nameOf(pointedAt) || "/"}</bdi>` : text}</span></div>`;
}

/** The first few of many names, and a button that shows more. */
function Names({ items, textOf = ({ source }) => source }) {
  const [limit, setLimit] = useState(MAX_SHOWN_NAMES);
  return html`
    ${items.slice(0, limit).map((item) => html`<small class="hint">${textOf(item)}</small>`)}
    ${items.length > limit && html`<button class="more" onClick=${() => setLimit(limit + NAMES_PER_STEP)}>and ${numberText(items.length - limit)} more</button>`}
  `;
}

/** Discard batches. Ask first if files are missing. */
async function giveUp(batches) {
  const missing = batches.reduce((sum, batch) => sum + batch.missing, 0);
  const text = `${countText(missing, "file")} will not be uploaded. Keep the originals. The files that have arrived stay on the server.`;
  if (!missing || (await confirm("Discard the upload?", text, "Discard"))) await uploads.discard(batches).catch(notifyError);
}

/** Asks for the files of a batch that the page does not have. */
function Interrupted({ batch, items }) {
  const { folder, handles } = batch.header;
  const resume = (choice) => uploads.resume(batch, choice).catch(notifyError);
  const roots = [...new Set(items.filter(({ source }) => source.includes("/")).map(({ source }) => source.split("/", 1)[0]))];
  const hasLooseFiles = items.some(({ source }) => !source.includes("/"));
  const canResume = handles?.length > 0 && !batch.unlock || !items.length;
  const picker = (label, attributes) => html`
    <${Picker} onChoice=${resume} button=${(open) => html`<button class=${canResume ? "" : "main"} onClick=${open}>${label}</button>`} ...${attributes} />
  `;
  const wanted = roots.length === 1 && !hasLooseFiles ? html`the folder <b><bdi>${roots[0]}</bdi></b>` : items.length === 1 ? "the file" : "them";
  const waiting = items.filter(({ state }) => state !== "failed" || !batch.unlock);
  return html`
    <li class="interrupted">
      ${waiting.length > 0 && html`
        <p>The upload to <bdi>${folder}</bdi> was interrupted. ${countText(waiting.length, "file")} may be missing:</p>
        <${Names} items=${waiting} textOf=${({ source, state, problem }) => (state === "failed" ? `${source}: ${problem}` : source)} />
      `}
      ${!items.length && html`<p>The upload to <bdi>${folder}</bdi> was interrupted just before its end.</p>`}
      ${!canResume && html`<p>Choose ${wanted} again to continue. Nothing is uploaded twice.</p>`}
      <p>
        ${canResume && html`<button class="main" onClick=${() => resume()}>Resume</button>`}
        ${roots.length > 0 && picker("Choose the folder", { webkitdirectory: true })}
        ${hasLooseFiles && picker(items.length === 1 ? "Choose the file" : "Choose the files")}
        <button onClick=${() => giveUp([batch])}>Discard</button>
      </p>
    </li>
  `;
}

function Gone({ batch }) {
  const { folder, movedTo } = batch.gone;
  const goOn = () => replaceGone(batch).then((items) => batch.unlock && queue.add(batch, items), notifyError);
  return html`
    <li>
      <p><bdi>${folder}</bdi> was ${movedTo ? html`moved to <bdi>${movedTo}</bdi>` : "moved or deleted"} during the upload.</p>
      <button class="main" onClick=${goOn}>${movedTo ? "Continue there" : "Create it again and upload"}</button>
    </li>
  `;
}

function Failures({ items }) {
  const causes = [...Map.groupBy(items, ({ problem }) => problem)];
  const others = causes.slice(MAX_SHOWN_CAUSES).flatMap(([, group]) => group);
  return html`
    ${causes.slice(0, MAX_SHOWN_CAUSES).map(([problem, group]) => html`
      <li key=${problem}><p class="problem">${countText(group.length, "file")}: ${sentence(problem)}</p><${Names} items=${group} /></li>
    `)}
    ${others.length > 0 && html`
      <li><p class="problem">${countText(others.length, "file")} with other problems</p><${Names} items=${others} textOf=${({ source, problem }) => `${source}: ${problem}`} /></li>
    `}
  `;
}

function Conflicts({ conflicts }) {
  const resolve = (change) => () => {
    for (const [batch, items] of Map.groupBy(conflicts, (item) => item.batch)) {
      for (const item of items) change(item);
      queue.add(batch, items.filter(({ state }) => state === "conflict"));
    }
  };
  return html`
    <div class="conflicts">
      <p>${conflicts.length === 1 ? `${conflicts[0].path} already exists` : `${countText(conflicts.length, "file")} already exist`}.</p>
      ${conflicts.length > 1 && html`<${Names} items=${conflicts} textOf=${({ path }) => path} />`}
      <${ReplaceWarning} paths=${conflicts.map(({ path }) => path)} />
      <button class="main" onClick=${resolve(renumber)}>Keep both</button>
      <button class="danger" onClick=${resolve((item) => (item.replace = true))}>Replace</button>
      <button onClick=${resolve((item) => item.batch.update(item, { state: "skipped" }))}>Skip</button>
    </div>
  `;
}

function stateOf({ files, missing, failed, conflict, skipped }) {
  const { paused, offline, isServerBusy } = queue;
  if (uploads.busy) {
    if (!queue.busy) return uploads.isAsking ? "Waiting for your answer" : "Reading the files…";
    if (isServerBusy) return paused ? "Paused: the server is busy" : "The server is busy. Waiting…";
    if (paused) return "Paused";
    if (offline) return "Waiting for the connection…";
    return missing ? `Uploading ${countText(files, "file")}` : "Checking the uploaded files…";
  }
  if (uploads.interrupted.length) return "Unfinished uploads";
  if (missing && missing === failed) return `${countText(failed, "upload")} failed`;
  if (missing) return `${countText(missing, "file")} not uploaded${missing === conflict ? " yet" : ""}`;
  return skipped ? `${countText(skipped, "file")} skipped` : "Uploads finished";
}

/** Return the bytes per second over the last few seconds. */
function useSpeed(sent, isSending) {
  const samples = useRef([]).current;
  const now = performance.now();
  if (!isSending) samples.length = 0;
  samples.push([now, sent]);
  while (samples.length > 2 && now - samples[0][0] > SPEED_WINDOW_MS) samples.shift();
  const [since, before] = samples[0];
  return now > since ? Math.max((sent - before) / (now - since), 0) * 1000 : 0;
}

function Progress({ totals: { files, stored, bytes } }) {
  const sent = [...uploads.batches, ...uploads.interrupted].reduce((sum, batch) => sum + batch.sentBytes(queue.running), 0);
  const speed = useSpeed(sent, queue.running.size > 0 && !queue.offline && !queue.isServerBusy);
  const parts = [`${numberText(stored)} of ${numberText(files)}`, `${sizeText(sent)} of ${sizeText(bytes)}`];
  if (speed) parts.push(`${sizeText(speed)}/s, ${durationText((bytes - sent) / speed)} left`);
  return html`
    <progress max="1" value=${uploads.busy ? sent / Math.max(bytes, 1) : stored / files} aria-label="All uploads" />
    <p class="hint">${parts.join(" · ")}</p>
  `;
}

/** What the user must know or decide once the queue is idle. */
function Results() {
  const { batches, interrupted } = uploads;
  const inState = (state) => batches.flatMap((batch) => batch.inState(state));
  const conflicts = inState("conflict").filter(({ file }) => file);
  const renamed = inState("stored").filter(({ number }) => number);
  const lacking = [...batches, ...interrupted].map((batch) => ({ batch, items: batch.withoutFile() }));
  return html`
    ${conflicts.length > 0 && html`<${Conflicts} conflicts=${conflicts} />`}
    <ul>
      ${batches.filter(({ gone }) => gone).map((batch) => html`<${Gone} batch=${batch} />`)}
      <${Failures} items=${inState("failed")} />
      ${lacking.map(({ batch, items }) => (items.length > 0 || interrupted.includes(batch)) && html`<${Interrupted} key=${batch.header.id} batch=${batch} items=${items} />`)}
      ${renamed.length > 0 && html`<li><${Names} items=${renamed} textOf=${({ source, path }) => `${source} was saved as ${nameOf(path)}`} /></li>`}
    </ul>
    ${batches.some(({ header, missing }) => header.omitsEmptyFolders && !missing) && html`<small class="hint">The browser's dialog leaves out empty folders. To include them, drop the folder on the page.</small>`}
  `;
}

export function UploadPanel() {
  progress.use();
  // Closing the panel only hides the interrupted batches, until the next upload or visit.
  const [isDismissed, setDismissed] = useState(false);
  const { busy, batches, interrupted, totals } = uploads;
  const isAllStored = !busy && totals.files > 0 && totals.stored === totals.files;
  useEffect(() => {
    const timer = isAllStored && setTimeout(() => uploads.busy || uploads.clearFinished(), FINISHED_VISIBLE_MS);
    return () => clearTimeout(timer);
  }, [isAllStored, batches.at(-1)]);
  useEffect(() => void (busy && setDismissed(false)), [busy]);
  if (!busy && !batches.length && (isDismissed || !interrupted.length)) return null;
  async function close() {
    await giveUp([...batches]);
    setDismissed(!uploads.batches.length);
  }
  const canRetry = !busy && batches.some((batch) => batch.inState("failed").some(({ file, isFolder }) => file || isFolder));
  return html`
    <section id="uploads" aria-label="Uploads">
      <header>
        <strong role="status">${stateOf(totals)}</strong>
        ${queue.busy && html`<button onClick=${() => (queue.paused ? queue.resume() : queue.pause())}>${queue.paused ? "Resume" : "Pause"}</button>`}
        ${canRetry && html`<button onClick=${() => uploads.retry()}>Retry</button>`}
        <button onClick=${close} disabled=${busy && !batches.length}>${busy ? "Cancel" : "Close"}</button>
      </header>
      ${totals.files > 0 && html`<${Progress} totals=${totals} />`}
      ${busy && totals.failed > 0 && html`<p class="problem">${numberText(totals.failed)} failed so far</p>`}
      ${uploads.isForgetful && totals.missing > 0 && html`<p class="warning">This browser cannot remember the upload. Keep the page open.</p>`}
      ${!busy && html`<${Results} />`}
    </section>
  `;
}
