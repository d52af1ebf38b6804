// Uploads one file or folder of a signed-in user. A small file takes one request. A large one is sent in chunks
// (tus 1.0), so that it can resume after a dropped connection, a pause or a page reload.

import { ApiError, authorization, createFolder, credential, etagOf, failure, request, urlOf } from "../common/api.js";
import { isWithin, join, nameOf, parentOf } from "../common/paths.js";
import { MAX_NUMBER, numbered } from "../files/conflicts.js";
import { isPrivate } from "../files/kinds.js";
import { conditionsAt, createParent, findGone, headOf, isMissing } from "./destination.js";
import { sha256 } from "./digests.js";
import { LARGE_BYTES } from "./queue.js";

// Small enough for proxies that buffer whole requests.
const CHUNK_BYTES = 32 * 1024 * 1024;

/** Discard an item's upload in chunks, and free its space on the server. */
export function discard(item) {
  if (item.upload) request("DELETE", item.upload).catch(() => {});
  item.upload = undefined;
}

/** Discard an item's upload in chunks, which is bound to the old path, and return the error to report. */
function folderGone(item) {
  discard(item);
  return new Error("The folder was moved or deleted.");
}

/** Give a file that is to be kept beside an existing one the next numbered name. */
export function renumber(item) {
  const number = (item.number ?? 1) + 1;
  item.batch.update(item, { number, path: numbered(join(parentOf(item.path), nameOf(item.source)), number), tried: false });
}

/** Upload an item, unless the server has an equal file at its path. Return "stored", or "conflict" for another file. */
export async function send(item, attempt) {
  const { batch } = item;
  if (batch.gone && isWithin(item.path, batch.gone.folder)) throw folderGone(item);
  try {
    if (!item.isFolder) return await sendFile(item, attempt);
    await createFolder(item.path, await conditionsOf(item, attempt));
    return "stored";
  } catch (error) {
    if ([403, 404, 409, 412].includes(error.status) && (await findGone(batch, item.path, attempt.signal))) throw folderGone(item);
    // Files that fail for the same reason are listed together.
    if (error instanceof ApiError) error.message = error.message.replaceAll(item.path, "the file");
    throw error;
  }
}

async function sendFile(item, attempt) {
  for (;;) {
    const existing = await store(item, attempt);
    if (!existing || (await isSame(existing, item, attempt.signal))) return "stored";
    attempt.signal.throwIfAborted();
    if (!item.number || item.number >= MAX_NUMBER) {
      // A file that is kept beside a private one is probably an edited copy of it.
      item.isPrivate = isPrivate({ mode: existing.get("X-CallFS-Mode") });
      return "conflict";
    }
    renumber(item);
  }
}

/** Store a file and return null, or return the headers of the entry that has its name. */
async function store(item, attempt) {
  const { signal } = attempt;
  if (!item.upload && (item.tried || item.wasStored || (!item.replace && item.size > LARGE_BYTES / 8))) {
    // The response to an earlier attempt may have been lost.
    const existing = await headOf(item.path, signal);
    if (existing && !item.replace) return existing;
    if (existing && (await isSame(existing, item, signal))) return null;
    // The user may add files here, but not see them.
    if (!existing && item.wasStored && !(await isMissing(item.path, signal))) return null;
  }
  item.tried = true;
  try {
    await (item.size <= LARGE_BYTES ? sendWhole(item, attempt) : sendInChunks(item, attempt));
    return null;
  } catch (error) {
    // The status is the same if the folder is gone.
    const existing = error.status === 412 && !item.replace && (await headOf(item.path, signal));
    if (existing) return existing;
    throw error;
  }
}

/** Return the headers that say where a new entry may be, and who may read it. */
async function conditionsOf(item, attempt) {
  const { batch, path } = item;
  const isInFolder = () => batch.existingAbove(path) !== batch.header.folder;
  const isFirst = !isInFolder();
  await createParent(batch, path);
  // The browser must know the new folder before it has a file, or a reload after a rename would create it again.
  if (isFirst && isInFolder()) await attempt.save();
  return { ...(await conditionsAt(item.batch, item.path)), ...(item.isPrivate && !item.replace && { "X-CallFS-Create-Mode": "0600" }) };
}

async function sendWhole(item, attempt) {
  const { file, path, replace } = item;
  const headers = { ...(await conditionsOf(item, attempt)), "X-CallFS-Set-MTime": new Date(file.lastModified).toISOString() };
  await attempt.noteSums(file.size);
  await transmit(attempt, "PUT", urlOf(path), replace ? headers : { ...headers, "If-None-Match": "*" }, 0, file);
}

async function sendInChunks(item, attempt) {
  const { signal } = attempt;
  let offset = item.upload ? await savedOffset(item, signal) : undefined;
  if (offset === undefined) {
    item.upload = undefined;
    item.upload = await createUpload(item, attempt);
    offset = 0;
  }
  while (offset < item.size) {
    item.sent = item.confirmed = offset;
    await attempt.noteSums(offset + CHUNK_BYTES);
    await attempt.save();
    const headers = { "Content-Type": "application/offset+octet-stream", "Upload-Offset": offset };
    try {
      const done = await transmit(attempt, "PATCH", item.upload, headers, offset, item.file.slice(offset, offset + CHUNK_BYTES));
      offset = Number(done.getResponseHeader("Upload-Offset"));
      attempt.confirm(offset);
    } catch (error) {
      // The rejection is permanent.
      if ([400, 403, 404, 412, 413].includes(error.status)) item.upload = undefined;
      // The upload has expired.
      if (error.status === 404) return sendInChunks(item, attempt);
      throw error;
    }
  }
  item.upload = undefined;
}

/** Return the number of bytes that the server has of an upload, or undefined if it cannot be continued. */
async function savedOffset(item, signal) {
  try {
    const { headers } = await request("HEAD", item.upload, { signal });
    // The upload finished earlier, for example before a reload, but the file has since been removed or replaced.
    if (headers.has("ETag") && etagOf(headers) !== etagOf(await headOf(item.path, signal))) return undefined;
    return Number(headers.get("Upload-Offset"));
  } catch (error) {
    if (error.status === 404) return undefined;
    throw error;
  }
}

async function createUpload(item, attempt) {
  const { signal } = attempt;
  const { file, path, replace } = item;
  const metadata = { path, filetype: file.type, mtime: `${file.lastModified}`, overwrite: `${Boolean(replace)}` };
  const encoded = Object.entries(metadata).map(([name, value]) => `${name} ${btoa(unescape(encodeURIComponent(value)))}`);
  const headers = { ...(await conditionsOf(item, attempt)), "Upload-Length": file.size, "Upload-Metadata": encoded.join() };
  const response = await request("POST", urlOf("", {}, "uploads"), { headers, signal });
  return new URL(response.headers.get("Location"), document.baseURI).href;
}

/** Return whether the existing file is proven to have the same content. Sizes and times are no proof. */
async function isSame(existing, { file }, signal) {
  const isCandidate = existing.get("X-CallFS-Type") === "file" && !existing.has("X-CallFS-Lost") && Number(existing.get("X-CallFS-Size")) === file.size;
  const digest = existing.get("Repr-Digest");
  return isCandidate && digest !== null && digest.includes(`sha-256=:${await sha256(file, signal)}:`);
}

/** Send bytes with XMLHttpRequest, because fetch does not report upload progress. */
function transmit({ signal, report }, method, url, headers, start, bytes) {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const key = credential.value;
    const xhr = new XMLHttpRequest();
    xhr.open(method, url);
    for (const [name, value] of Object.entries({ ...authorization(), ...headers })) {
      xhr.setRequestHeader(name, value);
    }
    xhr.upload.onprogress = (event) => report(start + event.loaded);
    xhr.onload = () =>
      xhr.status < 300 ? resolve(xhr) : reject(failure(xhr.status, xhr.responseText, key, (name) => xhr.getResponseHeader(name)));
    xhr.onerror = xhr.onabort = () => reject(new ApiError(0, "", "The connection was lost."));
    signal.addEventListener("abort", () => xhr.abort());
    xhr.send(bytes);
  });
}
