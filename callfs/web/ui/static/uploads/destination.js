// The server's side of a batch: which of its folders are private, which have moved, and which files are there.

import { session } from "../account/session.js";
import { createFolder, get, ifPrivate, nearestPrivate, request, urlOf } from "../common/api.js";
import { encodePath, isWithin, nameOf, parentOf } from "../common/paths.js";

const LOOKUP_TIMEOUT_MS = 30_000;
// Up to this number, asking for each file costs less than listing a folder of unknown size.
const MAX_SINGLE_CHECKS = 5;

/** The pending and finished lookups of each batch, by folder. */
const lookups = new WeakMap();
/** The pending creations of each batch, by folder. */
const creations = new WeakMap();

/** Return an entry's headers, or null if it does not exist or the user cannot see it. */
export async function headOf(path, signal) {
  try {
    return (await request("HEAD", urlOf(path), { signal })).headers;
  } catch (error) {
    if ([400, 403, 404].includes(error.status)) return null;
    throw error;
  }
}

/** Note the private folders and the feed's position now, because the folders may be moved while the files wait. */
export async function prepare(batch) {
  lookups.delete(batch);
  try {
    for (const item of batch.items.values()) if (item.state === "waiting" && batch.unlock) await privateAbove(batch, item.path);
  } catch {
    // The upload repeats the lookup.
  }
}

/** Return the headers that keep a new entry from recreating a folder that has been moved or deleted. */
export async function conditionsAt(batch, path) {
  return { ...ifPrivate(await privateAbove(batch, path)), "X-CallFS-If-Directory": encodePath(batch.existingAbove(path)) };
}

/** Create the folder of an entry before its upload begins, so that the upload can require that folder. */
export function createParent(batch, path) {
  const folder = parentOf(path);
  if (batch.existingAbove(path) === folder) return;
  async function create() {
    try {
      // A private folder exists already, and must not come back as a public one.
      if ((await privateAbove(batch, path)) === folder) return;
      const signal = AbortSignal.timeout(LOOKUP_TIMEOUT_MS);
      await request("POST", urlOf(`${folder}/`), { headers: await conditionsAt(batch, folder), signal });
      batch.noteFolder(folder);
    } catch (error) {
      // The upload itself reports why the folder cannot be created.
      if (![400, 403, 409, 412, 507].includes(error.status)) throw error;
    }
  }
  if (!creations.has(batch)) creations.set(batch, new Map());
  const pending = creations.get(batch);
  if (!pending.has(folder)) pending.set(folder, create().finally(() => pending.delete(folder)));
  return pending.get(folder);
}

/** Return the nearest folder above a path that is private, or was so when the batch began. */
async function privateAbove(batch, path) {
  await lookUp(batch, parentOf(path));
  const above = (batch.header.privateFolders ?? []).filter((folder) => isWithin(parentOf(path), folder));
  return above.sort().at(-1);
}

function lookUp(batch, folder) {
  if (!lookups.has(batch)) lookups.set(batch, new Map());
  const known = lookups.get(batch);
  if (!known.has(folder)) {
    const lookup = query(batch, folder);
    known.set(folder, lookup);
    lookup.catch(() => known.delete(folder));
  }
  return known.get(folder);
}

/** Add a folder's private ancestor to the batch's header. Return whether the folder may exist. */
async function query(batch, folder) {
  const { header } = batch;
  const isTop = folder === header.folder || !isWithin(folder, header.folder);
  if (!isTop && !(await lookUp(batch, parentOf(folder)))) return false;
  const signal = AbortSignal.timeout(LOOKUP_TIMEOUT_MS);
  try {
    const [found] = await Promise.all([nearestPrivate(folder, signal), isTop && noteCursor(header, signal)]);
    if (found && (isTop || found === folder)) header.privateFolders = [...new Set([...(header.privateFolders ?? []), found])];
    return true;
  } catch (error) {
    // The upload itself reports an invalid name or a missing permission.
    if (isTop || ![400, 403, 404].includes(error.status)) throw error;
    return error.status !== 404;
  }
}

const feedUrl = (cursor) => urlOf(session.value.me?.path ?? "/", { cursor }, "changes");

async function noteCursor(header, signal) {
  header.cursor ??= await get(feedUrl(), signal).then(({ cursor }) => cursor, () => undefined);
}

/** Return whether a path does not exist. An entry that is only hidden from the user may exist. */
export async function isMissing(path, signal) {
  try {
    await request("HEAD", urlOf(path), { signal });
    return false;
  } catch (error) {
    if (error.status === 403) return false;
    if (error.status === 404) return true;
    throw error;
  }
}

/** Return whether a folder above a path has disappeared. If so, describe it in `batch.gone`. */
export async function findGone(batch, path, signal) {
  const isKnown = () => batch.gone && isWithin(path, batch.gone.folder);
  if (isKnown()) return true;
  const required = [batch.existingAbove(path), ...(batch.header.privateFolders ?? []).filter((each) => isWithin(parentOf(path), each))];
  let folder = required.sort().at(-1);
  if (!(await isMissing(folder, signal))) return false;
  while (await isMissing(parentOf(folder), signal)) folder = parentOf(folder);
  const movedTo = await whereIs(folder, batch.header.cursor, signal).catch(() => undefined);
  signal.throwIfAborted();
  batch.gone ??= { folder, movedTo };
  return true;
}

/** Return the present path of a folder that has been moved since a cursor, or undefined. */
async function whereIs(folder, since, signal) {
  let path = folder;
  for (let cursor = since; cursor; ) {
    const page = await get(feedUrl(cursor), signal);
    for (const { kind, old_path: from, path: to } of page.changes) {
      if (kind === "moved" && isWithin(path, from)) path = to + path.slice(from.length);
    }
    cursor = page.more && page.cursor;
  }
  return (await headOf(path, signal))?.get("X-CallFS-Type") === "directory" ? path : undefined;
}

/** Make a batch continue where its folder is now, or in a new folder at the old path. Return the items to queue. */
export async function replaceGone(batch) {
  const { header, gone } = batch;
  const { folder, movedTo = folder } = gone;
  const isAffected = (path) => isWithin(path, folder);
  const relocate = (path) => (isAffected(path) ? movedTo + path.slice(folder.length) : path);
  if (!gone.movedTo) await recreate(header, folder);
  if (batch.gone !== gone) return [];
  header.folder = relocate(header.folder);
  header.privateFolders = header.privateFolders?.map(relocate);
  const existing = [...batch.folders].filter((path) => gone.movedTo || !isAffected(path));
  batch.folders = new Set([...existing.map(relocate), movedTo]);
  batch.gone = undefined;
  lookups.delete(batch);
  const items = [...batch.items.values()].filter(({ path }) => isAffected(path));
  for (const item of items) {
    const isLost = item.state === "stored" && !gone.movedTo;
    batch.update(item, { path: relocate(item.path), tried: false, ...(isLost && { state: "waiting" }) });
  }
  return items.filter((item) => (item.file || item.isFolder) && ["waiting", "failed"].includes(item.state));
}

/** Create a deleted folder again. The folders in it that were private become so again. */
async function recreate({ folder: destination, privateFolders = [] }, folder) {
  const lost = [folder, destination, ...privateFolders].filter((path) => isWithin(path, folder));
  for (const path of [...new Set(lost)].sort()) {
    const above = privateFolders.filter((each) => isWithin(parentOf(path), each)).sort().at(-1);
    const mode = privateFolders.includes(path) && { "X-CallFS-Create-Mode": "0700" };
    await createFolder(path, { ...ifPrivate(above), "X-CallFS-If-Directory": encodePath(parentOf(folder)), ...mode });
  }
}

/** Return the stored items that the server lacks, or has with another size. */
export async function absent(batch, signal) {
  const missing = [];
  for (const [folder, items] of Map.groupBy(batch.inState("stored"), ({ path }) => parentOf(path))) {
    try {
      const entries = await (items.length > MAX_SINGLE_CHECKS ? listed(folder, signal) : examined(items, signal));
      const lacking = items.filter(({ path, isFolder, size }) => {
        const entry = entries.get(nameOf(path)) ?? entries.get(nameOf(path).normalize());
        return isFolder ? entry?.type !== "directory" : entry?.type !== "file" || entry.size !== size;
      });
      if (lacking.length) await findGone(batch, lacking[0].path, signal);
      for (const item of lacking) missing.push(item);
    } catch (error) {
      // The user may add files here, but not see them.
      if (error.status !== 403) throw error;
    }
  }
  return missing;
}

const ignoreMissing = (error) => {
  if (![400, 404].includes(error.status)) throw error;
};

async function listed(folder, signal) {
  const entries = new Map();
  let cursor;
  do {
    const page = await get(urlOf(folder, { cursor }, "directories"), signal).catch(ignoreMissing);
    for (const entry of page?.items ?? []) entries.set(entry.name, entry);
    cursor = page?.next_cursor;
  } while (cursor);
  return entries;
}

async function examined(items, signal) {
  const entries = new Map();
  await Promise.all(items.map(async ({ path }) => {
    const { headers } = (await request("HEAD", urlOf(path), { signal }).catch(ignoreMissing)) ?? {};
    if (headers) entries.set(nameOf(path), { type: headers.get("X-CallFS-Type"), size: Number(headers.get("X-CallFS-Size")) });
  }));
  return entries;
}
