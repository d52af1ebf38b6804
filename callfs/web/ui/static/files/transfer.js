// Moves and copies entries into another folder.

import { call, get, ifPrivate, nearestPrivate, request, urlOf } from "../common/api.js";
import { confirm, showDialog } from "../common/dialogs.js";
import { isWithin, join, parentOf, withSuffix } from "../common/paths.js";
import { html } from "../common/preact.js";
import { notify } from "../common/toasts.js";
import { subjectText } from "../sharing/access.js";
import { isFolder, isPrivate } from "./kinds.js";
import { createNewFolder, forEach, labelOf } from "./operations.js";

const MAX_COPY_NAMES = 100;

/** Ask the server whether a copy of an entry at a path would be private. */
const isCopyPrivate = async (entry, path) => (await get(urlOf(entry.path, { copy_to: path, links: false }, "grants"))).copy_is_private;

/** Return whether some entries would leave a private folder on their way into another folder. */
async function leavesPrivate(entries, folder) {
  const byParent = new Map(entries.filter((entry) => !isPrivate(entry)).map((entry) => [parentOf(entry.path), entry]));
  for (const entry of byParent.values()) if (await isCopyPrivate(entry, join(folder, entry.name))) return true;
  return false;
}

/** Return the other users and groups that have a grant on a folder, and whether it is not private. */
async function readersOf(folder) {
  const access = await get(urlOf(folder, { links: false }, "grants"));
  const coversNewFiles = ({ source, allows, is_suspended: isSuspended }) => !source || (source === "policy" && allows === "download" && !isSuspended);
  const subjects = access.grants.filter((each) => coversNewFiles(each) && !each.blocked_by && each.subject !== `user:${access.user}`).map((each) => each.subject);
  return { names: [...new Set(subjects)].map(subjectText).join(", "), isOpen: !access.private.length };
}

export async function move(entries, folder) {
  if (await leavesPrivate(entries, folder)) {
    const { names, isOpen } = await readersOf(folder);
    const warning = `The destination is ${isOpen ? "not private" : `shared with ${names}`}, so other users will be able to read what you move there.`;
    if ((isOpen || names) && !(await confirm("Move out of a private folder?", warning, "Move"))) return;
  }
  const moved = await forEach(entries, ["move", "Moving"], async (entry) => {
    const destination = join(folder, entry.name);
    if (destination !== entry.path) await call("PATCH", urlOf(entry.path), { destination });
    return entry;
  });
  if (moved.length) notify(`Moved ${labelOf(moved)}.`);
}

/** Ask whether copies out of a private folder are for the people named. Resolve to undefined if the user cancels. */
const askToShare = (names) =>
  showDialog("Share the copy?", (close) => html`
    <p>The original is in a private folder. The destination is shared with <bdi>${names}</bdi>.</p>
    <div class="buttons">
      <button onClick=${() => close(false)}>Keep it private</button>
      <button class="main" onClick=${() => close(true)}>Share it</button>
    </div>
  `);

/** Create a copy of a file, or an empty folder in place of a folder. With `share`, only the entry's own mode counts. */
function copyEntry(entry, path, { wantsPrivate, privateFolder, share }) {
  const headers = ifPrivate(privateFolder);
  if (isFolder(entry)) return createNewFolder(path, wantsPrivate ? { ...headers, "X-CallFS-Create-Mode": "0700" } : headers);
  return request("POST", urlOf(path, { copy_from: entry.path, share }), { headers });
}

/** Copy the entries of a folder into another. Return whether all of them were copied. */
async function copyContents(source, target, privateFolder, share, fail) {
  let isComplete = true;
  let cursor;
  do {
    const page = await get(urlOf(source, { cursor, limit: 1000 }, "directories"));
    for (const entry of page.items) {
      const path = join(target, entry.name);
      try {
        await copyEntry(entry, path, { wantsPrivate: isPrivate(entry), privateFolder, share });
        if (isFolder(entry) && !(await copyContents(entry.path, path, isPrivate(entry) ? path : privateFolder, share, fail))) isComplete = false;
      } catch (error) {
        fail(error, entry.path);
        isComplete = false;
      }
    }
    cursor = page.next_cursor;
  } while (cursor);
  return isComplete;
}

/** Copy entries into a folder. Nothing is replaced: a name that is in use gets a suffix. */
export async function copy(entries, folder) {
  const privateFolder = await nearestPrivate(folder);
  const { names } = await readersOf(folder);
  const share = names && (await leavesPrivate(entries, folder)) ? await askToShare(names) : false;
  if (share === undefined) return;
  const copied = await forEach(entries, ["copy", "Copying"], async (entry, fail) => {
    if (isWithin(folder, entry.path)) throw new Error("a folder cannot be copied into itself");
    // The contents of a private copy keep their own modes, so that it can be shared in one step later.
    const wantsPrivate = isFolder(entry) && (share ? isPrivate(entry) : await isCopyPrivate(entry, join(folder, `${entry.name} (copy)`)));
    for (let number = 0; ; number++) {
      const suffix = number > 1 ? `copy ${number}` : "copy";
      const name = !number ? entry.name : isFolder(entry) ? `${entry.name} (${suffix})` : withSuffix(entry.name, suffix);
      const path = join(folder, name);
      try {
        await copyEntry(entry, path, { wantsPrivate, privateFolder, share });
      } catch (error) {
        if (error.status === 409 && number < MAX_COPY_NAMES) continue;
        throw error;
      }
      return (!isFolder(entry) || (await copyContents(entry.path, path, wantsPrivate ? path : privateFolder, share || wantsPrivate, fail))) && entry;
    }
  });
  const note = names && copied.some(isPrivate) ? " Copies of private items are private." : "";
  if (copied.length) notify(`Copied ${labelOf(copied)}.${note}`);
}
