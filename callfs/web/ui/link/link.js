// Uploads files to a link's folder, a few at a time. A large file is sent in chunks, because proxies limit a request.

import { Patience, requestedDelay, sleep } from "./common/busy.js";

const form = document.getElementById("upload");
const state = document.getElementById("state");
const waiting = [];
const MAX_FAILURES = 20;
const CHUNK_BYTES = 64 * 1024 * 1024;
// A browser has six HTTP/1.1 connections per host.
const MAX_SENDERS = 4;
const RETRY_MS = 3000;
const BUSY = "the server is busy";
// All files share it, so that the wait does not grow with their number.
const patience = new Patience();
let sending = 0;
let sent = 0;
let failed = 0;
let leftOut = 0;

/** Queue files, each with its destination path within the folder. An entry without a file is an empty folder. */
function add(entries) {
  for (const { file, path } of entries) {
    const row = document.createElement("li");
    const [name, result] = [document.createElement("span"), document.createElement("span")];
    name.textContent = path;
    result.textContent = file ? "waiting" : "left out";
    row.append(name, result);
    document.getElementById("sent").append(row);
    if (file) waiting.push({ file, path, row, result });
    else leftOut += 1;
  }
  if (!sending) patience.reset();
  while (waiting.length && sending < MAX_SENDERS) sendAll();
  summarize();
}

/** Return all files and empty folders in a dropped entry. */
async function entriesIn(entry, prefix = "") {
  if (entry.isFile) {
    const file = await new Promise((resolve, reject) => entry.file(resolve, reject));
    return [{ file, path: prefix + file.name }];
  }
  const path = `${prefix}${entry.name}/`;
  const reader = entry.createReader();
  const found = [];
  while (true) {
    const batch = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (!batch.length) return found.length ? found : [{ path }];
    for (const each of batch) found.push(...(await entriesIn(each, path)));
  }
}

/** Show the totals, unless files are being sent. */
function summarize() {
  if (sending) return;
  const parts = [sent === 1 ? "1 file sent." : `${sent} files sent.`];
  if (failed) parts.push(`${failed} failed.`);
  if (leftOut) parts.push(`${leftOut} empty ${leftOut === 1 ? "folder" : "folders"} left out, because a link accepts only files.`);
  state.textContent = parts.join(" ");
}

async function sendAll() {
  sending += 1;
  while (waiting.length) {
    const { file, path, row, result } = waiting.shift();
    state.textContent = `Sending ${path}…`;
    const problem = await sendWithRetries(path, file, row, result);
    finish({ row, result }, problem);
    if (problem === BUSY) for (const each of waiting.splice(0)) finish(each, problem);
  }
  sending -= 1;
  summarize();
}

function finish({ row, result }, problem) {
  result.textContent = problem || "sent";
  row.classList.toggle("failed", Boolean(problem));
  if (problem) failed += 1;
  else sent += 1;
}

/** Retry a file until it is stored or rejected. Return the error message, if any. */
async function sendWithRetries(path, file, row, result) {
  const bar = document.createElement("progress");
  const url = `${form.dataset.token}/${path.split("/").map(encodeURIComponent).join("/")}?rename=true`;
  const item = { file, url, offset: 0, inChunks: file.size > CHUNK_BYTES, key: `callfs-upload ${url} ${file.size} ${file.lastModified}` };
  item.show = (bytes) => {
    bar.max = file.size || 1;
    bar.value = bytes;
    result.textContent = `${Math.floor((100 * bytes) / bar.max)} %`;
  };
  for (let failures = 0; ; ) {
    const before = item.offset;
    row.append(bar);
    const { status, message, delay } = await send(item);
    bar.remove();
    if (!message || item.offset > before) patience.reset();
    if (message === BUSY) {
      const wait = patience.delay(delay);
      if (wait === undefined) return message;
      result.textContent = `waiting, because ${BUSY}`;
      await sleep(wait);
      continue;
    }
    // A proxy's timeout can end a chunk, of which the server keeps the start.
    const isCut = !status || (item.inChunks && [408, 409, 499, 502, 504].includes(status));
    failures = item.offset > before ? 0 : failures + Number(isCut);
    if ((!isCut || failures === MAX_FAILURES) && status !== 429 && status !== 423 && status !== 503) return message;
    result.textContent = "waiting";
    await sleep(delay ?? RETRY_MS);
  }
}

async function send(item) {
  const type = item.file.type ? { "Content-Type": item.file.type } : {};
  const outcome = item.inChunks && (await sendChunks(item, type));
  if (outcome) return outcome;
  item.inChunks = false;
  const whole = await transmit("PUT", item.url, type, item.file, item.show);
  // A proxy's limit hides the server's reason.
  return whole.status === 413 && item.refusal ? item.refusal : whole;
}

/** Continue or begin an upload in chunks. Return undefined if the server refuses it, but may accept one request. */
async function sendChunks(item, type) {
  const { file, url } = item;
  const patch = (headers, ...body) => transmit("PATCH", `${url}&upload=${encodeURIComponent(item.upload)}`, headers, ...body);
  item.upload ??= saved((storage) => storage.getItem(item.key));
  // A request without an offset stores the file if it is complete.
  let outcome = item.upload ? await patch(type) : { status: 404 };
  if (outcome.status === 404) {
    outcome = await transmit("PATCH", url, { ...type, "Upload-Length": file.size });
    item.refusal = outcome.message && outcome;
    if (outcome.message) return [0, 423, 429, 502, 503, 504].includes(outcome.status) ? outcome : undefined;
    item.upload = outcome.upload;
    saved((storage) => storage.setItem(item.key, item.upload));
  }
  while (!outcome.message && !outcome.file) {
    const start = (item.offset = outcome.offset);
    const headers = { "Content-Type": "application/offset+octet-stream", "Upload-Offset": start };
    outcome = await (start < file.size ? patch(headers, file.slice(start, start + CHUNK_BYTES), (bytes) => item.show(start + bytes)) : patch(type));
  }
  // The last request needs the space a second time. Without it, the server deletes the chunks.
  const isDeleted = outcome.status === 507 && item.offset === file.size;
  if (outcome.file || isDeleted) saved((storage) => storage.removeItem(item.key));
  if (isDeleted) item.refusal = outcome;
  return isDeleted ? undefined : outcome;
}

/** Use the tab's storage, which lets an upload continue after a reload. A browser can forbid it. */
function saved(use) {
  try {
    return use(sessionStorage);
  } catch {
    return null;
  }
}

/** Send one request. Resolve to its status, and to its error message or the fields of its response. */
function transmit(method, url, headers, body, show) {
  const request = new XMLHttpRequest();
  return new Promise((resolve) => {
    request.upload.onprogress = ({ loaded }) => show?.(loaded);
    request.onloadend = () => {
      const fields = { status: request.status, message: problemOf(request), delay: requestedDelay((name) => request.getResponseHeader(name)) };
      try {
        resolve({ ...(!fields.message && JSON.parse(request.responseText)), ...fields });
      } catch {
        resolve({ ...fields, message: "the response did not come from the server" });
      }
    };
    request.open(method, url);
    for (const [name, value] of Object.entries({ Accept: "application/json", ...headers })) request.setRequestHeader(name, value);
    request.send(body);
  });
}

function problemOf(request) {
  if (request.status >= 200 && request.status < 300) return "";
  if (!request.status) return "the connection was lost";
  try {
    const { message, busy } = JSON.parse(request.responseText);
    return busy === true ? BUSY : message;
  } catch {
    return `the server returned status ${request.status}`;
  }
}

document.getElementById("files").addEventListener("change", ({ target }) => {
  add([...target.files].map((file) => ({ file, path: file.name })));
  target.value = "";
});
for (const name of ["dragover", "dragleave", "drop"]) {
  addEventListener(name, async (event) => {
    event.preventDefault();
    document.querySelector("main").classList.toggle("over", name === "dragover");
    if (name !== "drop") return;
    // Read the items now, because the browser clears the list after the first await.
    const dropped = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
    for (const entry of dropped) add(await entriesIn(entry));
  });
}
addEventListener("beforeunload", (event) => sending && event.preventDefault());
