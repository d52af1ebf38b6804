// Moves and copies entries into another folder.

import { ApiError, call, get, urlOf } from "../common/api.js";
import { showDialog, showForm } from "../common/dialogs.js";
import { countText } from "../common/format.js";
import { isWithin, join, nameOf, parentOf } from "../common/paths.js";
import { html } from "../common/preact.js";
import { notify } from "../common/toasts.js";
import { AccessChange, changesAccess, Losers, namesOf, preview } from "../sharing/preview.js";
import { conflictResolver, withFreeName } from "./conflicts.js";
import { startCopy } from "./copies.js";
import { copyAndDelete } from "./copy-and-delete.js";
import { isFolder, isPrivate } from "./kinds.js";
import { describeDeletion, forEach, labelOf, newNamesText } from "./operations.js";
import { stat } from "./stat.js";

const LOOKUPS_AT_ONCE = 20;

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
 * Return a `{entry, path, overwrite}` for each entry that is not skipped, or undefined if the user cancels.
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
    if (choice !== "skip") steps.set(path, { entry, path, overwrite: choice === "replace" && canReplace });
  }
  return [...steps.values()];
}

const sourcesOf = (steps) => steps.map(({ entry, path, overwrite }) => ({ source: entry.path, name: nameOf(path), overwrite }));
const skippedText = (entries, steps) => (steps.length < entries.length ? ` Skipped ${countText(entries.length - steps.length, "item")}.` : "");

/** Ask before a move changes who has access. `refused` are the entries that only a manager may move. */
async function confirmMove(moves, refused, change) {
  const effects = html`<${AccessChange} change=${change} />`;
  if (refused.length) {
    const text = html`
      <p>Only a manager can move <bdi>${labelOf(refused)}</bdi> there, because other people's files would leave their shared folder.</p>
      <p>You can copy them and delete the originals. Links, versions and grants are not copied. ${await describeDeletion(refused)}</p>
      ${refused.some(isFolder) && html`<p>A folder is deleted file by file. To bring it back, restore all of its items.</p>`}
      ${effects}
      <p class="hint">Keep this tab open until the originals are deleted.${refused.length < moves.length && " The other items are moved."}</p>
    `;
    return showForm("Copy and delete instead?", text, { label: "Copy and delete", danger: true });
  }
  if (!changesAccess(change)) return true;
  const title = change.gains.length && !change.loses.length ? `Share ${labelOf(moves)} by moving?` : `Move ${labelOf(moves)}?`;
  return showForm(title, effects, { label: "Move", danger: true });
}

/** Move entries into a folder, and offer to undo it. */
export async function move(entries, folder) {
  const movable = entries.filter((entry) => parentOf(entry.path) !== folder);
  if (!movable.length) return notify(`${labelOf(entries)} ${entries.length === 1 ? "is" : "are"} already in this folder.`);
  const steps = await plan(movable, folder, { isMove: true });
  if (!steps) return;
  const change = await preview("move", sourcesOf(steps), { directory: folder });
  const [closed, needManage] = [new Set(change.private), new Set(change.needs_manage)];
  const moves = steps.map(({ entry, path, overwrite }) => ({ ...entry, destination: path, overwrite, closes: closed.has(entry.path) && !isPrivate(entry) }));
  const refused = moves.filter(({ path }) => needManage.has(path));
  if (!(await confirmMove(moves, refused, change))) return;
  const replaces = moves.some(({ overwrite }) => overwrite);
  const moved = await forEach(moves.filter(({ path }) => !needManage.has(path)), ["move", "Moving"], async (entry) => {
    const { path, destination, overwrite } = entry;
    await call("PATCH", urlOf(path), { destination, overwrite });
    return entry;
  });
  const text = `${moved.length ? `Moved ${labelOf(moved)}.` : ""}${skippedText(movable, steps)}${newNamesText(moved)}`.trim();
  // Moving a saved file back would take the document's links and versions along.
  const canUndo = moved.length > 0 && !replaces;
  if (text) notify(text, canUndo ? () => undoMove(moved) : undefined);
  if (refused.length) await copyAndDelete(refused);
}

/** Move entries back. */
async function undoMove(moved) {
  const returned = await forEach(moved, ["move back", "Moving back"], async (entry) => {
    const { path, destination, closes, mode } = entry;
    await call("PATCH", urlOf(destination), { destination: path, mode: closes ? mode : undefined });
    return entry;
  });
  if (returned.length) notify(`Moved ${labelOf(returned)} back.`);
}

/** Ask whether copies out of a private folder are for their new readers, given the previews of both answers. */
const askToShare = (kept, shared) =>
  showDialog("Share the copy?", (close) => html`
    <p>The original is in a private folder. The destination is shared with <bdi>${namesOf(shared.gains)}</bdi>.</p>
    ${kept.gains.length > 0 && html`<p class="warning">Even if you keep it private, access is given to <bdi>${namesOf(kept.gains)}</bdi>.</p>`}
    <${Losers} readers=${shared.loses} />
    ${kept.loses.length > shared.loses.length && html`<p class="warning">Keeping it private takes the replaced file away from <bdi>${namesOf(kept.loses)}</bdi>.</p>`}
    <div class="buttons">
      <button onClick=${() => close()}>Cancel</button>
      <button onClick=${() => close(kept)}>Keep it private</button>
      <button class="main" onClick=${() => close(shared)}>Share it</button>
    </div>
  `);

/** Ask before a copy changes who has access. Resolve to the chosen preview with `share`, or to undefined if the user cancels. */
async function confirmCopy(sources, directory) {
  const previewWith = async (share) => ({ ...(await preview("copy", sources, { directory, share })), share });
  const kept = await previewWith(false);
  if (kept.private.length) {
    const shared = await previewWith(true);
    if (shared.private.length < kept.private.length && shared.gains.some(({ subject }) => subject !== "others")) return askToShare(kept, shared);
  }
  if (!changesAccess(kept)) return kept;
  const title = kept.gains.length ? "Share the copy?" : "Replace with a private copy?";
  return showForm(title, html`<${AccessChange} change=${kept} />`, { label: "Copy", danger: true, submit: () => kept });
}

/** Start to copy entries into a folder. The server does the work, and copies.js reports the result. */
export async function copy(entries, folder) {
  if (entries.every((entry) => isWithin(folder, entry.path))) throw new Error("A folder cannot be copied into itself.");
  const steps = await plan(entries, folder);
  if (!steps) return;
  if (!steps.length) return notify(skippedText(entries, steps).trim());
  const chosen = await confirmCopy(sourcesOf(steps), folder);
  if (!chosen) return;
  const note = chosen.private.length ? " Copies of private items are private." : "";
  const names = newNamesText(steps.map(({ entry, path }) => ({ name: entry.name, destination: path })));
  await startCopy({ directory: folder, entries: sourcesOf(steps), share: chosen.share }, note + skippedText(entries, steps) + names);
}
