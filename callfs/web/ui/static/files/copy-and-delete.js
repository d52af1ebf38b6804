// Stands in for a move that only a manager may make: copies the entries, and then deletes the originals.
//
// A folder is deleted file by file, as `mv` does between disks. Each file must be in the copy and unchanged since
// before the copy began, and each folder must be empty. Anything that others add or change meanwhile therefore stays.

import { get, request, urlOf } from "../common/api.js";
import { inParallel } from "../common/parallel.js";
import { nameOf, parentOf } from "../common/paths.js";
import { notify } from "../common/toasts.js";
import { runCopy } from "./copies.js";
import { isFolder } from "./kinds.js";
import { forEach, labelOf, newNamesText } from "./operations.js";
import { stat } from "./stat.js";

/**
 * @typedef {{path: string, type: string, size: number, etag: string}} Entry
 * @typedef {{path: string, name: string, destination: string, overwrite: boolean}} Move
 */

/**
 * Return an entry and its descendants. A folder precedes its contents.
 * @param {string} path
 */
async function treeAt(path) {
  const entries = [/** @type {Entry} */ (await stat(path))];
  if (!isFolder(entries[0])) return entries;
  /** @type {string | undefined} */
  let cursor;
  do {
    const page = await get(urlOf(path, { recursive: true, limit: 1000, cursor }, "directories"));
    entries.push(...page.items);
    cursor = page.next_cursor;
  } while (cursor);
  return entries;
}

/**
 * @param {Entry} original
 * @param {Entry | undefined} copy
 */
async function deleteOriginal(original, copy) {
  if (copy?.type !== original.type || copy.size !== original.size) throw new Error("it stays, because it differs from the copy");
  const deletion = isFolder(original)
    ? request("DELETE", urlOf(`${original.path}/`))
    : request("DELETE", urlOf(original.path), { headers: { "If-Match": original.etag } });
  await deletion.catch((error) => {
    if (error.status !== 412 && error.code !== "DIRECTORY_NOT_EMPTY") throw error;
    throw new Error("it stays, because it has changed since the copy began");
  });
}

/**
 * Copy and delete one entry. Return it if all of it is gone.
 * @param {Move} move
 * @param {(error: Error, path: string) => void} fail
 */
async function copyAndDeleteOne(move, fail) {
  const { path, destination, overwrite } = move;
  const originals = await treeAt(path);
  const order = { directory: parentOf(destination), entries: [{ source: path, name: nameOf(destination), overwrite }], share: true };
  if (!(await runCopy(order))) throw new Error("the copy is incomplete, so nothing was deleted");
  const copies = new Map((await treeAt(destination)).map((copy) => [path + copy.path.slice(destination.length), copy]));
  let isGone = true;
  await inParallel(
    originals.reverse(),
    (original) => [original.path],
    (original) =>
      deleteOriginal(original, copies.get(original.path)).catch((error) => {
        isGone = false;
        fail(error, original.path);
      }),
  );
  return isGone && move;
}

/** @param {Move[]} moves */
export async function copyAndDelete(moves) {
  // The server runs only a few copies for each user.
  const done = await forEach(moves, ["move", "Copying and deleting"], copyAndDeleteOne, 1);
  if (done.length) notify(`Copied ${labelOf(done)}, and deleted the ${done.length === 1 ? "original" : "originals"}.${newNamesText(done)}`);
}
