// Sends files through an upload link. A large file is sent in chunks, because proxies limit a request.
// Each request names its upload, so that the server stores a file once although a response is lost.

import { requestedDelay } from "../common/busy.js";
import { encodePath } from "../common/paths.js";
import { sha256 } from "./digests.js";

/**
 * @typedef {import("./batch.js").Item} Item
 * @typedef {import("./queue.js").Attempt} Attempt
 */

const CHUNK_BYTES = 64 * 1024 * 1024;
/** @type {{[code: string]: string}} */
const LINK_PROBLEMS = {
  LINK_USED: "the link accepts no more files; ask for a new one",
  LINK_EXPIRED: "the link has expired; ask for a new one",
  LINK_NOT_FOUND: "the link was revoked, or its folder was deleted; ask for a new one",
};

/** @type {(error: any) => boolean} */
const isUploadUnknown = ({ code }) => code === "FILE_NOT_FOUND";
/** @type {(item: Item) => object} */
const typeOf = ({ file }) => (file?.type ? { "Content-Type": file.type } : {});

/**
 * Return the name under which the browser remembers a link's batches. It stores no token.
 * @param {string} token
 */
export const ownerOf = async (token) => `link ${await sha256(new Blob([token]))}`;

export class LinkTarget {
  /**
   * @param {string} token
   * @param {number} remaining The number of files that the link still accepts.
   */
  constructor(token, remaining) {
    this.token = token;
    this.remaining = remaining;
  }

  /** The server lets an unfinished upload expire. */
  discard() {}

  /** @type {(item: Item, attempt: Attempt) => Promise<"stored">} */
  async send(item, attempt) {
    const path = `${this.token}/${encodePath(item.source)}`;
    const url = `${path}?rename=true`;
    const sendFile = item.size > CHUNK_BYTES ? sendLarge : sendWhole;
    try {
      if (item.wasStored && item.file && (await isStillStored(item, url, attempt))) return "stored";
      const result = await (item.file ? sendFile(item, item.file, url, attempt) : transmit("PUT", `${path}/`, {}, attempt.signal));
      this.remaining = Math.min(this.remaining, result?.remaining ?? Math.max(this.remaining - 1, 0));
    } catch (/** @type {any} */ error) {
      if (error.code === "LINK_USED") this.remaining = 0;
      // A link that has ended or is locked says nothing about a file, so its earlier confirmation stands.
      if (item.wasStored && (error.code in LINK_PROBLEMS || error.code === "PERMISSION_DENIED")) return "stored";
      throw error;
    }
    return "stored";
  }
}

/**
 * Return the ID of an upload in one request. It is the same after a reload, and another one for other content.
 * @param {Item} item
 */
const idOf = (item) => sha256(new Blob([JSON.stringify([item.batch.header.id, item.source, item.sums, item.number])]));

/**
 * Ask whether a file that the server has confirmed earlier is still there. If not, prepare to send it as a new one.
 * @type {(item: Item, url: string, attempt: Attempt) => Promise<boolean>}
 */
async function isStillStored(item, url, attempt) {
  try {
    await transmit("PATCH", `${url}&upload=${encodeURIComponent(item.upload ?? (await idOf(item)))}`, {}, attempt.signal);
    return true;
  } catch (error) {
    if (!isUploadUnknown(error)) throw error;
  }
  item.batch.update(item, { wasStored: false, upload: undefined, sums: [], number: (item.number ?? 0) + 1 });
  await attempt.save();
  return false;
}

/** @typedef {(item: Item, file: File, url: string, attempt: Attempt) => Promise<{remaining?: number} | undefined>} Sender */

/** @type {Sender} */
async function sendWhole(item, file, url, attempt) {
  await attempt.noteSums(file.size);
  for (;;) {
    const id = await idOf(item);
    try {
      return await transmit("PUT", `${url}&upload=${encodeURIComponent(id)}`, typeOf(item), attempt.signal, file, attempt.report);
    } catch (/** @type {any} */ error) {
      if (!isUploadUnknown(error) || item.tried) throw error;
      // The file had arrived, but is gone.
      item.number = (item.number ?? 0) + 1;
      item.tried = true;
      await attempt.save();
    }
  }
}

/** @type {Sender} */
async function sendLarge(item, file, url, attempt) {
  const refusal = await sendChunks(item, file, url, attempt);
  if (!refusal) return;
  try {
    return await sendWhole(item, file, url, attempt);
  } catch (/** @type {any} */ error) {
    // Nothing was stored, so the next attempt can use chunks again.
    if ([413, 507].includes(error.status)) item.sums = [];
    // A proxy's limit hides the server's reason.
    throw error.status === 413 ? refusal : error;
  }
}

/**
 * Continue or begin an upload in chunks. Return the error if the server refuses it, but may accept one request.
 * @type {(item: Item, file: File, url: string, attempt: Attempt) => Promise<Error | undefined>}
 */
async function sendChunks(item, file, url, attempt) {
  const { signal } = attempt;
  const target = () => `${url}&upload=${encodeURIComponent(item.upload ?? "")}`;
  // A request without an offset stores the file if it is complete.
  const finish = () => transmit("PATCH", target(), typeOf(item), signal);
  let progress;
  try {
    progress = item.upload && (await finish().catch((error) => isUploadUnknown(error) ? undefined : Promise.reject(error)));
    // Checksums without an upload mean that one request may have stored it.
    if (!progress && !item.upload && item.sums.length) return new Error("the file is too large");
    if (!progress) {
      item.upload = undefined;
      item.sums = [];
      progress = await transmit("PATCH", url, { ...typeOf(item), "Upload-Length": `${file.size}` }, signal);
      item.upload = progress.upload;
    }
    while (!progress.file) {
      /** @type {number} */
      const start = progress.offset;
      attempt.confirm(start);
      await attempt.noteSums(start + CHUNK_BYTES);
      await attempt.save();
      const headers = { "Content-Type": "application/offset+octet-stream", "Upload-Offset": `${start}` };
      const chunk = file.slice(start, start + CHUNK_BYTES);
      progress = await (chunk.size ? transmit("PATCH", target(), headers, signal, chunk, (bytes) => attempt.report(start + bytes)) : finish());
    }
  } catch (/** @type {any} */ error) {
    // The last request needs the space a second time. Without it, the server deletes the chunks.
    const isDeleted = error.status === 507 && item.confirmed === file.size;
    const isRefused = !item.upload && error.status && ![423, 429, 502, 503, 504].includes(error.status);
    if (!isDeleted && !isRefused) throw error;
    item.upload = undefined;
    await attempt.noteSums(file.size);
    await attempt.save();
    return error;
  }
}

/**
 * Send one request, and return its JSON response. An error has the fields of an `ApiError`.
 * @type {(method: string, url: string, headers: object, signal: AbortSignal, body?: Blob, show?: (bytes: number) => void) => Promise<any>}
 */
function transmit(method, url, headers, signal, body, show) {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const request = new XMLHttpRequest();
    request.responseType = "json";
    request.upload.onprogress = ({ loaded }) => show?.(loaded);
    request.onloadend = () => (request.status >= 200 && request.status < 300 && request.response ? resolve(request.response) : reject(errorOf(request)));
    request.open(method, url);
    for (const [name, value] of Object.entries({ Accept: "application/json", ...headers })) request.setRequestHeader(name, value);
    signal.addEventListener("abort", () => request.abort());
    request.send(body);
  });
}

/** @param {XMLHttpRequest} request */
function errorOf(request) {
  const { status } = request;
  const { code, message, busy } = request.response ?? {};
  const unexplained = status < 300 ? "the response did not come from the server" : `the server returned status ${status}`;
  const delay = requestedDelay((name) => request.getResponseHeader(name));
  return Object.assign(new Error(LINK_PROBLEMS[code] ?? message ?? unexplained), { status, code, delay, isBusy: busy === true });
}
