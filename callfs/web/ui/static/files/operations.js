// The actions on files and folders. Each one reports its own result.

import { ApiError, call, createFolder, get, ifPrivate, nearestPrivate, request, urlOf } from "../common/api.js";
import { confirm, showDialog, showForm } from "../common/dialogs.js";
import { countText, durationText } from "../common/format.js";
import { Store } from "../common/hooks.js";
import { isWithin, join, nameOf, parentOf, withSuffix } from "../common/paths.js";
import { html } from "../common/preact.js";
import { notify, notifyError } from "../common/toasts.js";
import { Field } from "../common/widgets.js";
import { subjectText } from "../sharing/access.js";
import { isFolder, isPrivate } from "./kinds.js";

// Proxies such as nginx refuse longer request lines by default.
const MAX_URL_LENGTH = 8000;
const MAX_COPY_NAMES = 100;
const MAX_POLICY_QUERIES = 20;

/** Changes whenever this tab has modified the tree. */
export const modified = new Store(0);
export const markModified = () => modified.set(modified.value + 1);

/** The descriptions of the actions in progress. */
export const running = new Store([]);
addEventListener("beforeunload", (event) => running.value.length && event.preventDefault());

export const labelOf = (entries) => (entries.length === 1 ? entries[0].name : countText(entries.length, "item"));

/** Run `job` on each entry, and report those that fail. Return the results of the others. */
async function forEach(entries, [verb, activity], job) {
  const results = [];
  const problems = [];
  const task = { text: `${activity} ${labelOf(entries)}…` };
  running.set([...running.value, task]);
  for (const entry of entries) {
    const fail = (error, path = entry.path) => problems.push(`${path}: ${error.message}`);
    await job(entry, fail).then((result) => result && results.push(result), fail);
  }
  running.set(running.value.filter((each) => each !== task));
  markModified();
  if (problems.length) notifyError(new Error(`Could not ${verb} ${countText(problems.length, "item")}.`), problems);
  return results;
}

/** Prompt for a name until `submit(name)` succeeds. */
export function askName(title, label, initial, submit) {
  const selectStem = ({ target }) => target.setSelectionRange(0, target.value.replace(/(?<=.)\.[^.]*$/, "").length);
  const field = html`<${Field} label="Name" name="name" initial=${initial} required autocomplete="off" onFocus=${selectStem} />`;
  async function check(values) {
    const name = values.name.trim();
    if (name.includes("/")) throw new Error("A name cannot contain a slash.");
    if (["", ".", ".."].includes(name)) throw new Error("Choose another name.");
    const result = await submit(name);
    markModified();
    return result;
  }
  return showForm(title, field, { label, submit: check });
}

/** Create a folder that does not exist yet. */
async function createNewFolder(path, headers) {
  const { status } = await createFolder(path, headers);
  if (status !== 201) throw new ApiError(409, "FILE_ALREADY_EXISTS", `${nameOf(path)} already exists.`);
}

export const newFolder = (folder) => askName("New folder", "Create", "", (name) => createNewFolder(join(folder, name)));

/** Create an empty text file, and return its path. */
export const newFile = (folder) =>
  askName("New text file", "Create", "Notes.md", async (name) => {
    const headers = { "Content-Type": `text/${/\.md$/i.test(name) ? "markdown" : "plain"}; charset=utf-8` };
    await request("POST", urlOf(join(folder, name)), { headers, body: "" });
    return join(folder, name);
  });

export const rename = (entry) =>
  askName("Rename", "Rename", entry.name, async (name) => {
    if (name !== entry.name) await call("PATCH", urlOf(entry.path), { name });
  });

/** Drop the entries that are inside another one, which a search can list together. */
export function outermost(entries) {
  const paths = new Set(entries.map((entry) => entry.path));
  const isCovered = (path) => path !== "/" && (paths.has(parentOf(path)) || isCovered(parentOf(path)));
  return entries.filter((entry) => !isCovered(entry.path));
}

export function saveAs(url, name = "") {
  Object.assign(document.createElement("a"), { href: url, download: name }).click();
}

/** Download one file as it is, and anything else as a ZIP archive. All entries are within `folder`. */
export async function download(entries, folder, isWholeFolder) {
  const [first] = entries;
  if (entries.length === 1) return saveAs(urlOf(first.path, isFolder(first) ? { archive: "zip" } : { download: true }));
  const entry = isWholeFolder ? undefined : entries.map(({ path }) => path.slice(join(folder, "").length));
  const url = urlOf(folder, { archive: "zip", entry });
  if (url.href.length <= MAX_URL_LENGTH) return saveAs(url);
  throw new Error("Too many items are selected for one archive. Select fewer, or select everything in the folder.");
}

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

/** Describe what the history policies do with entries that are deleted. */
async function describeDeletion(entries) {
  const folders = [...new Set(entries.map((entry) => (isFolder(entry) ? entry.path : parentOf(entry.path))))];
  const keepOf = async (path) => (await get(urlOf(path, {}, "policy"))).effective.history.keep.value;
  const kept = folders.length <= MAX_POLICY_QUERIES && (await Promise.all(folders.map(keepOf)).catch(() => false));
  if (!kept) return "This can be undone only where the server keeps a trash.";
  if (kept.every(Boolean)) return `Deleted items stay in the trash for ${durationText(Math.min(...kept))}.`;
  return `The server keeps no trash for ${kept.some(Boolean) ? "some of these items" : "this folder"}. This cannot be undone.`;
}

/** Delete entries after a confirmation, and offer to undo it. Return whether the user confirmed. */
export async function remove(entries) {
  const text = `${entries.some(isFolder) ? "Folders are deleted with their contents. " : ""}${await describeDeletion(entries)}`;
  if (!(await confirm(`Delete ${labelOf(entries)}?`, text, "Delete"))) return false;
  const deleted = await forEach(entries, ["delete", "Deleting"], async (entry) => {
    const { headers } = await request("DELETE", urlOf(entry.path, { recursive: isFolder(entry) || undefined }));
    return { ...entry, version: headers.get("X-CallFS-Version") };
  });
  const kept = deleted.filter((entry) => entry.version);
  const lost = deleted.filter((entry) => !entry.version);
  const parts = [kept.length && `Moved ${labelOf(kept)} to the trash.`, lost.length && `Deleted ${labelOf(lost)} permanently.`];
  if (deleted.length) notify(parts.filter(Boolean).join(" "), kept.length ? () => undoRemoval(kept) : undefined);
  return true;
}

/** Restore an item of the history. Throw if only a part of a folder could be restored. */
export async function restore({ path, version }, options = {}) {
  const { partial } = await call("POST", urlOf(path, {}, "history"), { version, ...options });
  if (partial) throw new Error("it was restored in part, because some of its contents have been deleted permanently");
}

async function undoRemoval(items) {
  const restored = await forEach(items, ["restore", "Restoring"], (item) => restore(item).then(() => item));
  if (restored.length) notify(`Restored ${labelOf(restored)}.`);
}
