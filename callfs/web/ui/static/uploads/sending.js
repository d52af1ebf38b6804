// Uploads one file. A small file takes one request. A large one is sent in chunks (tus 1.0), so that it can resume
// after a dropped connection, a pause or a page reload.

import { session } from "../account/session.js";
import { ApiError, authorization, credential, etagOf, failure, ifPrivate, request, urlOf } from "../common/api.js";
import { nameOf } from "../common/paths.js";
import { isPrivate } from "../files/kinds.js";

// Small enough for proxies that buffer whole requests.
const CHUNK_BYTES = 32 * 1024 * 1024;
export const LARGE_BYTES = 8_000_000;
const STORAGE_KEY = "callfs-uploads";
const EXPIRY_MS = 7 * 24 * 3600_000;

const allSaved = () => JSON.parse(localStorage.getItem(STORAGE_KEY) ?? "[]").filter(({ began }) => Date.now() - began < EXPIRY_MS);

/** Return the user's unfinished large uploads as `{url, path, size, time}`. The browser does not store their content. */
export const unfinished = () => allSaved().filter(({ user }) => user === session.value.me?.user);

/** Return whether a file matches a saved upload. */
export const matches = (file, { path, name = nameOf(path), size, time }) =>
  file.name === name && file.size === size && file.lastModified === time;

function updateSaved(change) {
  const saved = change(allSaved());
  if (saved.length) localStorage.setItem(STORAGE_KEY, JSON.stringify(saved));
  else localStorage.removeItem(STORAGE_KEY);
}

const findSaved = ({ file, path }) => unfinished().find((each) => each.path === path && matches(file, each));
const removeSaved = (url) => updateSaved((all) => all.filter((each) => each.url !== url));

/** Discard an upload and free its space on the server. */
export function discard(upload) {
  removeSaved(upload.url);
  request("DELETE", upload.url).catch(() => {});
}

export const isResumable = (item) => Boolean(item.file && findSaved(item));
export const discardItem = (item) => isResumable(item) && discard(findSaved(item));

export class FileExists extends Error {
  /** `headers` are those of the existing file. */
  constructor(headers) {
    super();
    this.isPrivate = isPrivate({ mode: headers.get("X-CallFS-Mode") });
  }
}

/** Return the headers that say where a new file may be, and who may read it. */
const privacyOf = (item) => ({ ...ifPrivate(item.privateFolder), ...(item.isPrivate && !item.replace && { "X-CallFS-Create-Mode": "0600" }) });

/**
 * Upload a file. `item.sent` tracks the progress, `item.confirmed` the part that the server has, and `item.stop` aborts it.
 * `onChunk` is called whenever the server has stored a chunk.
 */
export async function send(item, onChunk) {
  try {
    await (item.file.size <= LARGE_BYTES ? sendWhole(item) : sendInChunks(item, onChunk));
  } catch (error) {
    // The status is the same if the private folder is gone.
    const existing = error.status === 412 && !item.replace && (await headOf(item.path, item.stop.signal));
    throw existing ? new FileExists(existing) : error;
  }
}

async function sendWhole(item) {
  const { file, path, replace, stop } = item;
  if (!replace && (item.tried || file.size > LARGE_BYTES / 8)) {
    const existing = await headOf(path, stop.signal);
    // The response to an earlier attempt may have been lost.
    if (existing && item.tried && (await isSame(existing, item))) return;
    if (existing) throw new FileExists(existing);
  }
  const { tried } = item;
  item.tried = true;
  const headers = { ...privacyOf(item), "X-CallFS-Set-MTime": new Date(file.lastModified).toISOString() };
  try {
    await transmit(item, "PUT", urlOf(path), replace ? headers : { ...headers, "If-None-Match": "*" }, 0, file);
  } catch (error) {
    // Nothing was stored, so a file that exists at the next attempt is not the result of this one.
    if (error.isBusy) item.tried = tried;
    throw error;
  }
}

/** Upload a large file. */
async function sendInChunks(item, onChunk) {
  const { file, stop } = item;
  let url = findSaved(item)?.url;
  item.sent = 0;
  if (url) {
    try {
      const { headers } = await request("HEAD", url, { signal: stop.signal });
      item.sent = Number(headers.get("Upload-Offset"));
      // The upload finished earlier, for example before a reload, but the file has since been removed or replaced.
      if (headers.has("ETag") && etagOf(headers) !== etagOf(await headOf(item.path, stop.signal))) {
        removeSaved(url);
        url = null;
        item.sent = 0;
      }
    } catch (error) {
      if (error.status !== 404) throw error;
      removeSaved(url);
      url = null;
    }
  }
  url ??= await createUpload(item);
  while (item.sent < file.size) {
    const start = item.sent;
    const headers = { "Content-Type": "application/offset+octet-stream", "Upload-Offset": start };
    try {
      const done = await transmit(item, "PATCH", url, headers, start, file.slice(start, start + CHUNK_BYTES));
      item.sent = item.confirmed = Number(done.getResponseHeader("Upload-Offset"));
      onChunk();
    } catch (error) {
      // The rejection is permanent.
      if ([400, 403, 404, 412, 413].includes(error.status)) removeSaved(url);
      // The upload has expired.
      if (error.status === 404) return sendInChunks(item, onChunk);
      throw error;
    }
  }
  removeSaved(url);
}

async function createUpload(item) {
  const { file, path, privateFolder, isPrivate: isPrivateFile, replace, stop } = item;
  const user = session.value.me?.user;
  const metadata = { path, filetype: file.type, mtime: `${file.lastModified}`, overwrite: `${replace}` };
  const encoded = Object.entries(metadata).map(([name, value]) => `${name} ${btoa(unescape(encodeURIComponent(value)))}`);
  const headers = { ...privacyOf(item), "Upload-Length": file.size, "Upload-Metadata": encoded.join() };
  const response = await request("POST", urlOf("", {}, "uploads"), { headers, signal: stop.signal });
  const url = new URL(response.headers.get("Location"), document.baseURI).href;
  const upload = { url, user, path, privateFolder, isPrivate: isPrivateFile, name: file.name, size: file.size, time: file.lastModified, began: Date.now() };
  updateSaved((all) => [...all, upload]);
  return url;
}

/** Return a file's headers, or null if it does not exist. */
async function headOf(path, signal) {
  try {
    return (await request("HEAD", urlOf(path), { signal })).headers;
  } catch (error) {
    if (error.status === 404) return null;
    throw error;
  }
}

/** Return whether the existing file has the same content. Large files are not compared. */
async function isSame(existing, { file, path, stop }) {
  if (file.size > LARGE_BYTES || Number(existing.get("Content-Length")) !== file.size) return false;
  const response = await request("GET", urlOf(path), { signal: stop.signal });
  const [remote, local] = await Promise.all([response.arrayBuffer(), file.arrayBuffer()]);
  const bytes = new Uint8Array(local);
  return remote.byteLength === local.byteLength && new Uint8Array(remote).every((byte, index) => byte === bytes[index]);
}

/** Send bytes with XMLHttpRequest, because fetch does not report upload progress. */
function transmit(item, method, url, headers, start, bytes) {
  return new Promise((resolve, reject) => {
    const key = credential.value;
    const xhr = new XMLHttpRequest();
    xhr.open(method, url);
    for (const [name, value] of Object.entries({ ...authorization(), ...headers })) {
      xhr.setRequestHeader(name, value);
    }
    xhr.upload.onprogress = (event) => (item.sent = start + event.loaded);
    xhr.onload = () =>
      xhr.status < 300 ? resolve(xhr) : reject(failure(xhr.status, xhr.responseText, key, (name) => xhr.getResponseHeader(name)));
    xhr.onerror = xhr.onabort = () => reject(new ApiError(0, "", "The connection was lost."));
    item.stop.signal.addEventListener("abort", () => xhr.abort());
    xhr.send(bytes);
  });
}
