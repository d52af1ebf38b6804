// Restores and purges several items of the trash, and reports those that it skips.

import { session } from "../account/session.js";
import { call, urlOf } from "../common/api.js";
import { showForm } from "../common/dialogs.js";
import { countText, numberText } from "../common/format.js";
import { inParallel } from "../common/parallel.js";
import { cleanPath, commonParent, isWithin, join, parentOf, withSuffix } from "../common/paths.js";
import { html } from "../common/preact.js";
import { notify, notifyError } from "../common/toasts.js";
import { Field } from "../common/widgets.js";
import { showRestoredAccess } from "../sharing/deleted.js";
import { conflictResolver, withFreeName } from "./conflicts.js";
import { isFolder } from "./kinds.js";
import { labelOf, markModified, running } from "./operations.js";

const MAX_NAMES = 5;
const STATUS_INTERVAL_MS = 1000;
const NOT_LOADED = "More items were not loaded yet, and are still in the trash.";

const depthOf = (item) => item.path.split("/").length;
/** Order items so that a folder precedes those that were deleted from inside it. Of two at one path, the later is first. */
const outermostFirst = (items) => items.toSorted((a, b) => depthOf(a) - depthOf(b) || (a.version < b.version) - (a.version > b.version));
const isNameInUse = (error) => error.code === "FILE_ALREADY_EXISTS";

/**
 * Run `job` on each item. It throws to skip the item, and those are reported by reason. Return the other items.
 * Its second argument waits for all earlier items, so that questions come one at a time and in order.
 * `isPartial` says that the user may have meant further items.
 */
async function runAll(items, [verb, activity], { isPartial, setStatus }, job) {
  const succeeded = new Set();
  const reasons = new Map();
  const endOf = [];
  const ends = items.map(() => new Promise((resolve) => endOf.push(resolve)));
  const skipped = new Map();
  const task = { text: `${activity} ${labelOf(items)}…` };
  running.set([...running.value, task]);
  let reportedAt = -Infinity;
  async function run(item, index) {
    // Each report renders the whole list again, which takes longer than a request.
    if (performance.now() - reportedAt > STATUS_INTERVAL_MS) {
      setStatus(`${activity} ${numberText(index + 1)} of ${numberText(items.length)}…`);
      reportedAt = performance.now();
    }
    try {
      await job(item, () => Promise.all(ends.slice(0, index)));
      succeeded.add(item);
    } catch (error) {
      if (error.name !== "AbortError") reasons.set(item, error.status === 403 ? "No permission" : error.message);
    }
    endOf[index]();
  }
  await inParallel(items, (item) => [item.path], run);
  const done = items.filter((item) => succeeded.has(item));
  for (const item of items.filter((each) => reasons.has(each))) {
    if (!skipped.has(reasons.get(item))) skipped.set(reasons.get(item), []);
    skipped.get(reasons.get(item)).push(item.path);
  }
  running.set(running.value.filter((each) => each !== task));
  markModified();
  const listOf = (paths) => paths.slice(0, MAX_NAMES).join(", ") + (paths.length > MAX_NAMES ? ` and ${numberText(paths.length - MAX_NAMES)} more` : "");
  const lines = [...skipped].map(([reason, paths]) => `${reason}: ${listOf(paths)}`);
  if (lines.length) notifyError(new Error(`Did not ${verb} ${countText(items.length - done.length, "item")}.`), isPartial ? [NOT_LOADED, ...lines] : lines);
  return done;
}

/** Ask for another path for an item that cannot return to its own. */
async function restoreElsewhere(item, problem, restoreTo) {
  const initial = join(parentOf(item.path), withSuffix(item.name, "restored"));
  const fields = html`<p>Cannot restore it in place: ${problem.message}</p><${Field} label="Restore to" name="path" initial=${initial} required />`;
  const restored = await showForm(`Restore ${item.name}`, fields, { label: "Restore", submit: ({ path }) => restoreTo(path) });
  if (!restored) throw new DOMException("The user canceled.", "AbortError");
  return restored;
}

/** Ask for a folder for the copies of stranded files. Return the function that gives each one's path, unless the user cancels. */
async function placeForCopies(files) {
  const top = commonParent(files.map((file) => file.path));
  const { user, path: scope } = session.value.me;
  const firm = files.find((file) => file.firm);
  const base = scope === "/" ? (firm?.path.split("/", 2).join("/") ?? `/home/${user}`) : scope;
  const fields = html`
    <p>Files from another member's private folder cannot return there. You get copies, as you last saw them.</p>
    <${Field} label="Copy to the folder" name="path" initial=${join(base, "Restored")} required />
  `;
  const folder = await showForm(`Restore ${labelOf(files)}`, fields, { label: "Restore", submit: ({ path }) => cleanPath(path) });
  return folder && ((file) => cleanPath(`${folder}/${file.path.slice(top.length)}`));
}

/** Restore items. If a name is in use, the user can keep both. */
export async function restoreAll(items, options) {
  const stranded = items.filter((item) => item.stranded);
  const pathOfCopy = stranded.length > 0 && (await placeForCopies(stranded));
  if (pathOfCopy === undefined) return;
  const resolve = conflictResolver();
  // Stranded files come first, because restoring their folder takes them out of the trash.
  const ordered = [...stranded, ...outermostFirst(items.filter((item) => !item.stranded))];
  /** The folders that came back under another path, innermost first. */
  const renamed = [];
  const partial = [];
  const results = [];
  let isDismissed = false;
  let last;

  /** Restore an item at a path. Only a name that is in use has the status 409, so nothing else leads to a new name. */
  async function restoreAt(item, path, hasMore, turn) {
    const restoreTo = (destination) => call("POST", urlOf(path, {}, "history"), { version: item.version, destination });
    const attempt = (destination) => restoreTo(destination).catch((error) => Promise.reject(isNameInUse(error) ? error : new Error(error.message)));
    const copy = item.stranded ? pathOfCopy(item) : undefined;
    try {
      return await restoreTo(copy);
    } catch (error) {
      if (error.status === 409 && !isNameInUse(error) && items.length === 1) return restoreElsewhere(item, error, restoreTo);
      if (!isNameInUse(error)) throw error;
    }
    await turn();
    const choice = isDismissed ? undefined : await resolve(copy ?? path, { canReplace: false, hasMore });
    isDismissed = !choice;
    if (choice !== "keep") throw new Error("The name is in use");
    return withFreeName(copy ?? path, isFolder(item), attempt);
  }

  /** Restore an item into its folder, whose path may have changed. Another folder can have had the same path. */
  async function restoreItem(item, turn) {
    const hasMore = item !== ordered.at(-1);
    for (const { from, to } of renamed.filter(({ from }) => isWithin(parentOf(item.path), from))) {
      try {
        return await restoreAt(item, to + item.path.slice(from.length), hasMore, turn);
      } catch (error) {
        if (error.status !== 404) throw error;
      }
    }
    return restoreAt(item, item.path, hasMore, turn);
  }

  const done = await runAll(ordered, ["restore", "Restoring"], options, async (item, turn) => {
    last = await restoreItem(item, turn);
    results.push(last);
    if (isFolder(item) && last.path !== item.path) renamed.unshift({ from: item.path, to: last.path });
    if (last.partial) partial.push(last.path);
  });
  showRestoredAccess(results);
  if (partial.length) notifyError(new Error("These folders lack some contents, which had been deleted permanently."), partial);
  if (done.length) notify(`Restored ${done.length === 1 ? last.path : labelOf(done)}.${options.isPartial ? ` ${NOT_LOADED}` : ""}`);
}

/**
 * Delete items permanently, with their versions. Those that were listed without `may_purge` are only made private,
 * even if the user may delete them by now.
 * A folder comes last, because the paths of the items from inside it depend on it.
 */
export async function purgeAll(items, options, words = ["delete", "Deleting"]) {
  const [purged, incomplete, withdrawn] = [[], [], []];
  await runAll(outermostFirst(items).reverse(), words, options, async (item) => {
    const extent = item.may_purge ? { with_versions: true } : { withdraw_only: true };
    const result = await call("DELETE", urlOf(item.path, { version: item.version, ...extent }, "history"));
    if (result.purged && (result.protected || result.denied)) incomplete.push(item.path);
    else if (result.purged) purged.push(item);
    else if (result.withdrawn) withdrawn.push(item);
    else if (!item.may_purge) throw new Error("Others have written to it, or you manage it");
    else throw new Error(result.protected ? "Under firm retention" : "No permission");
  });
  if (incomplete.length) notifyError(new Error("These items were deleted, but earlier versions remain until they expire, because you may not delete them."), incomplete);
  const parts = [];
  if (purged.length) parts.push(`Deleted ${labelOf(purged)} permanently.`);
  if (withdrawn.length) parts.push(`Took back ${labelOf(withdrawn)}: still in the trash, but now private.`);
  if (parts.length) notify(`${parts.join(" ")}${options.isPartial ? ` ${NOT_LOADED}` : ""}`);
}
