// Moves and copies entries into another folder.

import { ApiError, call, get, urlOf } from "../common/api.js";
import { confirm, showDialog } from "../common/dialogs.js";
import { countText } from "../common/format.js";
import { isWithin, join, nameOf, parentOf } from "../common/paths.js";
import { html } from "../common/preact.js";
import { notify } from "../common/toasts.js";
import { newReaders } from "../sharing/readers.js";
import { conflictResolver, keepsReplaced, withFreeName } from "./conflicts.js";
import { startCopy } from "./copies.js";
import { isFolder, isPrivate, modeWith } from "./kinds.js";
import { forEach, labelOf, restore } from "./operations.js";
import { stat } from "./stat.js";

const LOOKUPS_AT_ONCE = 20;

/** Ask the server whether a copy of an entry at a path would be private. */
const isCopyPrivate = async (entry, path) => (await get(urlOf(entry.path, { copy_to: path, links: false }, "grants"))).copy_is_private;

/** Return whether some entries would leave a private folder on their way into another folder. */
async function leavesPrivate(entries, folder) {
  const byParent = new Map(entries.filter((entry) => !isPrivate(entry)).map((entry) => [parentOf(entry.path), entry]));
  for (const entry of byParent.values()) if (await isCopyPrivate(entry, join(folder, entry.name))) return true;
  return false;
}

/** Return the entry at a path, or undefined if the path is free. One that the user cannot read has no attributes. */
async function entryAt(path) {
  try {
    return await stat(path);
  } catch (error) {
    if (error.status === 403) return {};
    if (error.status !== 404) throw error;
  }
}

/**
 * Decide where each entry goes, and ask about the names that are in use. Nothing is changed yet.
 * Return a `{entry, path, existing, overwrite}` for each entry that is not skipped, or undefined if the user cancels.
 */
async function plan(entries, folder, options) {
  const resolve = conflictResolver(options);
  const steps = new Map();
  // An entry whose own name is free must not lose it to the numbered name of another.
  const wanted = new Set(entries.map((entry) => join(folder, entry.name)));
  async function claim(path) {
    if (steps.has(path) || wanted.has(path) || (await entryAt(path))) throw new ApiError(409, "FILE_ALREADY_EXISTS", `${nameOf(path)} already exists.`);
    return path;
  }
  const found = [];
  for (const [index, entry] of entries.entries()) {
    if (index === found.length) found.push(...(await Promise.all(entries.slice(index, index + LOOKUPS_AT_ONCE).map(({ name }) => entryAt(join(folder, name))))));
    let path = join(folder, entry.name);
    const existing = steps.has(path) ? {} : found[index];
    // A search can select the file that is in the way, which must not be replaced before its own turn.
    const canReplace = existing?.type === "file" && !isFolder(entry) && !entries.some((each) => each.path === path);
    const choice = !existing ? "free" : path === entry.path ? "keep" : await resolve(path, { canReplace, hasMore: entry !== entries.at(-1) });
    if (!choice) return undefined;
    if (choice === "keep") path = await withFreeName(path, isFolder(entry), claim);
    if (choice !== "skip") steps.set(path, { entry, path, existing, overwrite: choice === "replace" && canReplace });
  }
  return [...steps.values()];
}

const sharedText = (names) => `The destination is shared with ${names}, so they will be able to read what you put there.`;
const skippedText = (entries, steps) => (steps.length < entries.length ? ` Skipped ${countText(entries.length - steps.length, "item")}.` : "");

/** Return the file that has just been replaced at a path, if the trash has it. */
async function lastReplaced(path) {
  const { items } = await get(urlOf(path, { kind: "replaced", limit: 1 }, "history"));
  return items[0];
}

/** Move entries into a folder, and offer to undo it. */
export async function move(entries, folder) {
  const movable = entries.filter((entry) => parentOf(entry.path) !== folder);
  if (!movable.length) return notify(`${labelOf(entries)} ${entries.length === 1 ? "is" : "are"} already in this folder.`);
  const { all } = await newReaders(movable, folder);
  if (all && !(await confirm(`Share ${labelOf(movable)} by moving?`, sharedText(all), "Move"))) return;
  const steps = await plan(movable, folder, { isMove: true });
  if (!steps) return;
  const hasTrash = steps.some((step) => step.overwrite) && (await keepsReplaced(folder, true));
  // A file that replaces a private one becomes private, as it does in an upload or a copy.
  const moves = steps.map(({ entry, path, existing, overwrite }) => ({ ...entry, destination: path, overwrite, closes: overwrite && isPrivate(existing) && !isPrivate(entry) }));
  const moved = await forEach(moves, ["move", "Moving"], async (entry) => {
    const { path, destination, overwrite, closes } = entry;
    await call("PATCH", urlOf(path), { destination, overwrite, mode: closes ? modeWith(entry, true) : undefined });
    return { ...entry, replaced: overwrite && hasTrash && (await lastReplaced(destination).catch(() => undefined)) };
  });
  const text = `${moved.length ? `Moved ${labelOf(moved)}.` : ""}${skippedText(movable, steps)}`.trim();
  if (text) notify(text, moved.length ? () => undoMove(moved) : undefined);
}

/** Move entries back, and restore the files that they replaced. */
async function undoMove(moved) {
  const returned = await forEach(moved, ["move back", "Moving back"], async (entry, fail) => {
    const { path, destination, overwrite, replaced, closes, mode } = entry;
    await call("PATCH", urlOf(destination), { destination: path, mode: closes ? mode : undefined });
    if (replaced) await restore({ path: destination, version: replaced.version }).catch((error) => fail(error, destination));
    else if (overwrite) fail(new Error("the file that was replaced is not in the trash"), destination);
    return entry;
  });
  if (returned.length) notify(`Moved ${labelOf(returned)} back.`);
}

/** Ask whether copies out of a private folder are for their new readers. Resolve to undefined if the user cancels. */
const askToShare = ({ all, always }) =>
  showDialog("Share the copy?", (close) => html`
    <p>The original is in a private folder. The destination is shared with <bdi>${all}</bdi>.</p>
    ${always && html`<p class="warning">Even a private copy can be read by <bdi>${always}</bdi>.</p>`}
    <div class="buttons">
      <button onClick=${() => close()}>Cancel</button>
      <button onClick=${() => close(false)}>${always ? "Share only by link" : "Keep it private"}</button>
      <button class="main" onClick=${() => close(true)}>Share it</button>
    </div>
  `);

/** Ask about the users who would gain access through a copy. Resolve to `share`, or to undefined if the user cancels. */
async function confirmReaders(entries, folder) {
  const readers = await newReaders(entries, folder);
  if (!readers.invited) return false;
  if (await leavesPrivate(entries, folder)) return askToShare(readers);
  return (await confirm("Share the copy?", sharedText(readers.all), "Copy")) ? false : undefined;
}

/** Start to copy entries into a folder. The server does the work, and copies.js reports the result. */
export async function copy(entries, folder) {
  if (entries.every((entry) => isWithin(folder, entry.path))) throw new Error("A folder cannot be copied into itself.");
  const share = await confirmReaders(entries, folder);
  if (share === undefined) return;
  const steps = await plan(entries, folder);
  if (!steps) return;
  if (!steps.length) return notify(skippedText(entries, steps).trim());
  const order = steps.map(({ entry, path, overwrite }) => ({ source: entry.path, name: nameOf(path), overwrite }));
  const note = steps.some(({ entry }) => isPrivate(entry)) ? " Copies of private items are private." : "";
  await startCopy({ directory: folder, entries: order, share }, note + skippedText(entries, steps));
}
