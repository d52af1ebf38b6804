// The actions on files and folders. Each one reports its own result.

import { ApiError, call, createFolder, get, request, urlOf } from "../common/api.js";
import { confirm, showForm } from "../common/dialogs.js";
import { countText, durationText, numberText } from "../common/format.js";
import { Store } from "../common/hooks.js";
import { inParallel } from "../common/parallel.js";
import { commonParent, join, nameOf, parentOf } from "../common/paths.js";
import { html } from "../common/preact.js";
import { notify, notifyError } from "../common/toasts.js";
import { trackUnfinished } from "../common/unfinished.js";
import { Field } from "../common/widgets.js";
import { showRestoredAccess } from "../sharing/deleted.js";
import { isFolder } from "./kinds.js";

// Proxies such as nginx refuse longer request lines by default.
const MAX_URL_LENGTH = 8000;
const MAX_POLICY_QUERIES = 20;
const MAX_NEW_NAMES = 3;

/** Changes whenever this tab has modified the tree. */
export const modified = new Store(0);
export const markModified = () => modified.set(modified.value + 1);

/** The descriptions of the actions in progress. */
export const running = new Store([]);
addEventListener("beforeunload", (event) => running.value.length && event.preventDefault());
trackUnfinished(() => running.value.map(({ text }) => `${text.replace(/…$/, "")} has not finished, and stops if you sign out.`).join(" "));

export const labelOf = (entries) => (entries.length === 1 ? entries[0].name : countText(entries.length, "item"));

/** Return a sentence, after a space, with the new names of the entries that have one at their `destination`. */
export function newNamesText(entries) {
  const names = entries.filter(({ name, destination }) => nameOf(destination) !== name).map(({ destination }) => nameOf(destination));
  if (!names.length) return "";
  const more = names.length > MAX_NEW_NAMES ? ` and ${numberText(names.length - MAX_NEW_NAMES)} more` : "";
  return ` ${names.length === 1 ? "New name" : "New names"}: ${names.slice(0, MAX_NEW_NAMES).join(", ")}${more}.`;
}

/** Run `job` on each entry, and report those that fail. Return the results of the others. `limit` bounds the concurrent jobs. */
export async function forEach(entries, [verb, activity], job, limit) {
  const results = [];
  const failures = entries.map(() => []);
  const task = { text: `${activity} ${labelOf(entries)}…` };
  running.set([...running.value, task]);
  async function run(entry, index) {
    const fail = (error, path = entry.path) => failures[index].push(`${path}: ${error.message}`);
    await job(entry, fail).then((result) => (results[index] = result), fail);
  }
  await inParallel(entries, ({ path, destination }) => [path, destination ?? path], run, limit);
  const problems = failures.flat();
  running.set(running.value.filter((each) => each !== task));
  markModified();
  if (problems.length) notifyError(new Error(`Could not ${verb} ${countText(problems.length, "item")}.`), problems);
  return results.filter(Boolean);
}

/** Return the name that a user has typed. Throw if it is not one path segment. */
export function checkedName(text) {
  const name = text.trim();
  if (name.includes("/")) throw new Error("A name cannot contain a slash.");
  if (["", ".", ".."].includes(name)) throw new Error("Choose another name.");
  return name;
}

/** Prompt for a name until `submit(name)` succeeds. */
export function askName(title, label, initial, submit) {
  const selectStem = ({ target }) => target.setSelectionRange(0, target.value.replace(/(?<=.)\.[^.]*$/, "").length);
  const field = html`<${Field} label="Name" name="name" initial=${initial} required autocomplete="off" onFocus=${selectStem} />`;
  async function check(values) {
    const result = await submit(checkedName(values.name));
    markModified();
    return result;
  }
  return showForm(title, field, { label, submit: check });
}

/** Create a folder that does not exist yet. */
export async function createNewFolder(path, headers) {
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

/** Download one file as it is, and anything else as a ZIP archive. */
export async function download(entries, isWholeFolder) {
  const [first] = entries;
  const folder = commonParent(entries.map(({ path }) => path));
  if (entries.length === 1) return saveAs(urlOf(first.path, isFolder(first) ? { archive: "zip" } : { download: true }));
  const entry = isWholeFolder ? undefined : entries.map(({ path }) => path.slice(join(folder, "").length));
  const url = urlOf(folder, { archive: "zip" });
  for (const [index, name] of (entry ?? []).entries()) {
    url.searchParams.append("entry", name);
    if (url.href.length > MAX_URL_LENGTH) {
      const limit = `With names of this length, the limit is ${numberText(index)}, and you have selected ${numberText(entries.length)}.`;
      throw new Error(`Too many items are selected for one archive. ${limit} Select fewer, or download a whole folder, which has no limit.`);
    }
  }
  saveAs(url);
}

/** Describe what the history policies do with entries that are deleted. */
export async function describeDeletion(entries) {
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

/**
 * Restore an item of the history. Throw if only a part of a folder could be restored.
 * `report` receives the server's response, and by default shows how access has changed.
 */
export async function restore({ path, version }, options = {}, report = (result) => showRestoredAccess([result])) {
  const result = await call("POST", urlOf(path, {}, "history"), { version, ...options });
  report(result);
  if (result.partial) throw new Error("it was restored in part, because some of its contents have been deleted permanently");
}

async function undoRemoval(items) {
  const results = [];
  const restored = await forEach(items, ["restore", "Restoring"], (item) => restore(item, {}, (result) => results.push(result)).then(() => item));
  showRestoredAccess(results);
  if (restored.length) notify(`Restored ${labelOf(restored)}.`);
}
