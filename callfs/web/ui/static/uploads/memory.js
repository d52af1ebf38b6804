// Remembers unfinished batches in IndexedDB. It stores names and progress, but no content.
//
// A record can lag behind the server, because changes are saved together. That is safe: sending a file again gives no
// second copy.

import { Batch, recordOf } from "./batch.js";

const MAX_AGE_MS = 30 * 24 * 3600_000;
// Items are stored in pages, so that a large batch takes few writes.
const PAGE_ITEMS = 200;

/** @type {<T>(request: IDBRequest<T>) => Promise<T>} */
const resultOf = (request) =>
  new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });

/** @type {(id: string) => IDBKeyRange} */
const pagesOf = (id) => IDBKeyRange.bound([id, 0], [id, Infinity]);

/** @type {Promise<IDBDatabase> | undefined} */
let database;

async function open() {
  const request = indexedDB.open("callfs-uploads", 1);
  request.onupgradeneeded = () => {
    request.result.createObjectStore("batches", { keyPath: "id" });
    request.result.createObjectStore("pages");
  };
  const opened = await resultOf(request);
  opened.onclose = opened.onversionchange = () => {
    database = undefined;
    opened.close();
  };
  return opened;
}

/**
 * Run a job in a transaction, and return its result once that is committed.
 * @type {<T>(mode: IDBTransactionMode, job: (batches: IDBObjectStore, pages: IDBObjectStore) => T | Promise<T>) => Promise<T>}
 */
async function transact(mode, job) {
  database ??= open();
  const transaction = (await database).transaction(["batches", "pages"], mode);
  const committed = new Promise((resolve, reject) => {
    transaction.oncomplete = resolve;
    transaction.onabort = () => reject(transaction.error);
  });
  const [result] = await Promise.all([job(transaction.objectStore("batches"), transaction.objectStore("pages")), committed]);
  return result;
}

/**
 * Save the header of a batch and its changed items.
 * @param {Batch} batch
 */
export async function save(batch) {
  const { header, dirty } = batch;
  batch.dirty = new Set();
  const items = [...batch.items.values()];
  try {
    await transact("readwrite", (batches, pages) => {
      batches.put({ ...header, folders: [...batch.folders], savedAt: Date.now() });
      for (let start = 0; start < items.length; start += PAGE_ITEMS) {
        const page = items.slice(start, start + PAGE_ITEMS);
        if (page.some((item) => dirty.has(item))) pages.put(page.map(recordOf), [header.id, start]);
      }
    });
  } catch (error) {
    for (const item of dirty) batch.dirty.add(item);
    throw error;
  }
}

/** @param {string} id */
export function forget(id) {
  return transact("readwrite", (batches, pages) => {
    batches.delete(id);
    pages.delete(pagesOf(id));
  });
}

/**
 * Return the IDs of an owner's batches, and forget everyone's old ones.
 * @param {string} owner
 */
export async function list(owner) {
  /** @type {import("./batch.js").Header[]} */
  const headers = await transact("readonly", (batches) => resultOf(batches.getAll()));
  const old = headers.filter(({ savedAt = 0 }) => Date.now() - savedAt > MAX_AGE_MS);
  await Promise.all(old.map(({ id }) => forget(id)));
  return headers.filter((header) => header.owner === owner && !old.includes(header)).map(({ id }) => id);
}

/**
 * Return a batch, or undefined if it has been forgotten.
 * @param {string} id
 */
export function load(id) {
  return transact("readonly", async (batches, pages) => {
    const [header, records] = await Promise.all([resultOf(batches.get(id)), resultOf(pages.getAll(pagesOf(id)))]);
    return header ? new Batch(header, records.flat()) : undefined;
  });
}
