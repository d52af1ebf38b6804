// The page of an upload link. It shows the same queue as the web UI, and remembers an unfinished batch for this link.

import { countText, numberText } from "./common/format.js";
import { LinkTarget, ownerOf } from "./uploads/link-target.js";
import { dropped, picked } from "./uploads/sources.js";
import { Uploads } from "./uploads/uploads.js";

const ROWS_PER_STEP = 100;
const RENDER_DELAY_MS = 100;
// A higher limit would only distract.
const MAX_SHOWN_REMAINING = 1000;

const byId = (id) => document.getElementById(id);
const token = location.pathname.split("/").at(-1);
const { remaining, ended } = byId("upload").dataset;
const canChoose = !byId("upload").hidden;
const target = new LinkTarget(token, remaining ? Number(remaining) : Infinity);
const uploads = new Uploads(target, update, (text) => confirm(text));
const { queue } = uploads;
const invitation = byId("state").textContent;
let maxRows = ROWS_PER_STEP;
let renderTimer;
let problem = "";

function update() {
  renderTimer ??= setTimeout(() => {
    renderTimer = undefined;
    render();
  }, RENDER_DELAY_MS);
}

const element = (name, properties) => Object.assign(document.createElement(name), properties);
const allBatches = () => [...uploads.batches, ...uploads.interrupted];

function sentText() {
  const folders = allBatches().flatMap((batch) => batch.inState("stored")).filter(({ isFolder }) => isFolder).length;
  const files = countText(uploads.totals.stored - folders, "file");
  return folders ? `${files} and ${countText(folders, "empty folder")} sent.` : `${files} sent.`;
}

function adviceText() {
  if (ended === undefined) return "Choose the same files or folder again to continue. Nothing is sent twice.";
  return canChoose ? "Choose the same files or folder again to check which have arrived." : "Send them through a new link.";
}

function stateText() {
  const { files, stored, failed, missing } = uploads.totals;
  if (uploads.busy) {
    const progress = `${numberText(stored)} of ${numberText(files)} done.`;
    if (queue.isServerBusy) return `${queue.paused ? "Paused" : "Waiting"}, because the server is busy. ${progress}`;
    return `${queue.offline ? "Waiting for the connection…" : "Sending…"} ${progress}`;
  }
  if (!files) return invitation;
  const parts = [sentText()];
  if (failed) parts.push(`${numberText(failed)} failed.`);
  if (missing > failed) parts.push(`${numberText(missing - failed)} may be missing, because the upload was interrupted.`);
  if (allBatches().some((batch) => batch.withoutFile().length)) parts.push(adviceText());
  return parts.join(" ");
}

function rowOf(item) {
  const isRunning = queue.running.has(item) && item.state === "waiting";
  const waiting = isRunning ? `${Math.floor((100 * (item.sent ?? 0)) / (item.size || 1))} %` : item.file || (item.isFolder && uploads.busy) ? "waiting" : "missing";
  const result = { waiting, stored: "sent", failed: item.problem }[item.state];
  const row = element("li", { className: item.state === "failed" || result === "missing" ? "failed" : "" });
  row.append(element("span", { textContent: item.isFolder ? `${item.source}/` : item.source }), element("span", { textContent: result }));
  if (isRunning) row.append(element("progress", { max: item.size || 1, value: item.sent ?? 0 }));
  return row;
}

function discard() {
  const question = `${countText(uploads.totals.missing, "file")} will not be sent. Discard the upload?`;
  if (confirm(question)) uploads.discard(allBatches()).catch(report);
}

/** Return the label and the job of each button. */
function actions() {
  const { files, missing } = uploads.totals;
  const lacking = uploads.busy || !canChoose ? [] : allBatches().filter((batch) => batch.withoutFile().length);
  const reopenable = uploads.interrupted.filter((batch) => canChoose && (batch.header.handles?.length || !batch.withoutFile().length));
  const canRetry = !uploads.busy && uploads.batches.some((batch) => batch.inState("failed").some(({ file, isFolder }) => file || isFolder));
  return [
    queue.busy && queue.paused && ["Resume", () => queue.resume()],
    !uploads.busy && reopenable.length > 0 && ["Resume", () => reopenable.forEach((batch) => uploads.resume(batch).catch(report))],
    lacking.some((batch) => batch.withoutFile().some(({ source }) => source.includes("/"))) && ["Choose the folder", () => byId("folder").click()],
    canRetry && ["Retry", () => uploads.retry()],
    missing > 0 && [uploads.busy ? "Cancel" : "Discard", discard],
    files > maxRows && ["Show more", () => ((maxRows += 10 * ROWS_PER_STEP), update())],
  ].filter(Boolean);
}

function render() {
  const text = [problem, stateText()].filter(Boolean).join(" ");
  if (byId("state").textContent !== text) byId("state").textContent = text;
  const accepted = target.remaining ? countText(target.remaining, "more file") : "no more files";
  byId("remaining").textContent = target.remaining <= MAX_SHOWN_REMAINING ? `This link accepts ${accepted}.` : "";
  const items = ["failed", "waiting", "stored"].flatMap((state) => allBatches().flatMap((batch) => batch.inState(state).slice(0, maxRows)));
  byId("sent").replaceChildren(...items.slice(0, maxRows).map(rowOf));
  const buttons = actions().map(([textContent, onclick]) => element("button", { className: "other", textContent, onclick }));
  // A button that is replaced loses the focus, and a click that has begun.
  if (byId("actions").textContent !== buttons.map((each) => each.textContent).join("")) byId("actions").replaceChildren(...buttons);
}

function report(error) {
  problem = error.message;
  update();
}

const ready = ownerOf(token).then((owner) => void uploads.setOwner(owner));

function add(choice) {
  problem = "";
  if (!uploads.busy) uploads.clearFinished();
  ready.then(() => uploads.add(choice, "/")).catch(report);
}

for (const input of [byId("files"), byId("folder")]) {
  input.addEventListener("change", () => {
    add(picked([...input.files]));
    input.value = "";
  });
}
for (const name of ["dragover", "dragleave", "drop"]) {
  addEventListener(name, (event) => {
    event.preventDefault();
    document.querySelector("main").classList.toggle("over", name === "dragover");
    if (name === "drop") add(dropped(event.dataTransfer));
  });
}
setInterval(() => uploads.busy && update(), 500);
addEventListener("beforeunload", (event) => uploads.busy && event.preventDefault());
