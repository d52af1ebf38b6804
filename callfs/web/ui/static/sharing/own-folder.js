// Finds the folder that a file has to itself, so that sharing the file again does not move it again.

import { get, urlOf } from "../common/api.js";
import { nameOf, parentOf } from "../common/paths.js";

/**
 * @typedef {object} OwnFolder
 * @property {string} path
 * @property {boolean} isUsual whether it has a name that the web UI suggests for a folder of this file
 * @property {boolean} isPrivate
 * @property {boolean} isShared whether it has grants for others than its owner
 */

const USUAL_NAME = /^(.+) \((?:shared|private)(?: \d+)?\)$/s;

/** @param {string} name */
const stemOf = (name) => name.replace(/(?<=.)\.[^.]*$/, "");

/**
 * Return the name to suggest for a new folder of a file. It differs from those of the folders above.
 * @param {{path: string, name: string}} file
 * @param {"shared" | "private"} purpose
 */
export function suggestedName(file, purpose) {
  const stem = stemOf(file.name);
  const above = parentOf(file.path).split("/");
  let name = `${stem} (${purpose})`;
  for (let number = 2; above.includes(name); number++) name = `${stem} (${purpose} ${number})`;
  return name;
}

/**
 * Return whether a listing has an item for which a test holds.
 * @param {string} folder
 * @param {"directories" | "history"} route
 * @param {object} query
 * @param {(item: {path: string, kind?: string}) => boolean} test
 */
async function has(folder, route, query, test) {
  let cursor;
  do {
    const page = await get(urlOf(folder, { ...query, limit: 100, cursor }, route));
    if (page.items.some(test)) return true;
    cursor = page.next_cursor;
  } while (cursor);
  return false;
}

/**
 * Return the folder of a file if the user can grant access to it, and that would give access to exactly this file.
 * @param {string} path the file
 * @returns {Promise<OwnFolder | null>}
 */
export async function ownFolderOf(path) {
  const folder = parentOf(path);
  if (folder === "/") return null;
  /** @type {import("./single-file.js").Access[]} */
  const [ofFile, access] = await Promise.all([path, folder].map((each) => get(urlOf(each, { links: false }, "grants"))));
  const mayGrant = access.level === "manage" || access.may_share;
  // The folder's grants do not reach a private file.
  if (!mayGrant || ofFile.private.some((each) => each.path === path)) return null;
  const isUsual = USUAL_NAME.exec(nameOf(folder))?.[1] === stemOf(nameOf(path));
  const isShared = access.grants.some(({ directory, subject }) => directory === folder && subject !== `user:${access.owner}`);
  if (!isUsual && !isShared) return null;
  if (await has(folder, "directories", {}, (entry) => entry.path !== path)) return null;
  // A grant of manage also opens the folder's trash, and the versions that were private while the file was hidden there.
  if (await has(folder, "history", { recursive: true }, (item) => !isShared || item.path !== path || item.kind !== "overwritten")) return null;
  return { path: folder, isUsual, isShared, isPrivate: access.private.some((each) => each.path === folder) };
}
