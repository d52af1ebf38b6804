// The actions that the toolbars, the menus and the keyboard offer for entries and for the open folder.

import { Store } from "../common/hooks.js";
import { nameOf, parentOf } from "../common/paths.js";
import { hrefOf, navigate } from "../common/router.js";
import { share } from "../sharing/share.js";
import { pickFiles, pickFolder } from "../uploads/panel.js";
import { edit } from "./editor.js";
import { isFolder, may } from "./kinds.js";
import { keyOf } from "./listing.js";
import * as operations from "./operations.js";
import { layout, rememberPosition } from "./preferences.js";
import { undoChanges } from "./rollback.js";

/** The entries that wait for a destination, as `{verb, entries, user}`, or null. */
export const pending = new Store(null);

/** Turn `{label: [icon, run, options]}` into a list of actions, without the labels whose value is false. */
const listed = (actions) =>
  Object.entries(actions).flatMap(([label, action]) => (action ? [{ label, icon: action[0], run: action[1], ...action[2] }] : []));

function showInFolder({ path }) {
  rememberPosition({ key: keyOf({ folder: parentOf(path) }) }, { path, reveals: true });
  navigate(hrefOf(parentOf(path)));
}

/** Return the actions that are permitted on all of these entries. */
export function entryActions(entries, { listing, me, deselect, details }) {
  const all = (action) => entries.length > 0 && entries.every((entry) => may(action, entry));
  const single = entries.length === 1 && entries[0];
  const isWholeFolder = listing.isFolder && !listing.isLoading && entries.length === listing.total;
  const choose = (verb) => {
    pending.set({ verb, entries: operations.outermost(entries), user: me.user });
    deselect();
  };
  const remove = async () => (await operations.remove(operations.outermost(entries))) && deselect();
  return listed({
    Download: all("read") && ["download", () => operations.download(entries, isWholeFolder)],
    Share: single && all("read") && ["people", () => share(single)],
    Rename: single && all("delete") && ["edit", async () => (await operations.rename(single)) && deselect()],
    Move: all("delete") && ["move", () => choose("Move")],
    Copy: all("read") && me.level !== "read" && ["copy", () => choose("Copy")],
    Delete: all("delete") && ["trash", remove, { isDanger: true }],
    "Undo changes": single && isFolder(single) && all("write") && ["undo", () => undoChanges(single.path)],
    "Show in folder": single && !listing.isFolder && ["folder", () => showInFolder(single)],
    Details: single && ["info", () => details.toggle(single), { isPressed: details.isShown }],
  });
}

/** Return the actions on the listing itself. */
export function folderActions({ listing: { folder, directory }, me, details }) {
  const canCreate = may("create", directory);
  const isGrid = layout.value === "grid";
  async function newFile() {
    const path = await operations.newFile(folder);
    if (path) await edit(path);
  }
  return listed({
    "Upload files": canCreate && ["upload", pickFiles, { isMain: true }],
    "Upload a folder": canCreate && ["uploadFolder", pickFolder],
    "New folder": canCreate && ["newFolder", () => operations.newFolder(folder)],
    "New text file": canCreate && ["write", "manage"].includes(me.level) && ["newFile", newFile],
    Share: may("read", directory) && ["people", () => share({ ...directory, name: nameOf(folder) })],
    "Undo changes": may("write", directory) && ["undo", () => undoChanges(folder)],
    [isGrid ? "List view" : "Grid view"]: [isGrid ? "list" : "grid", () => layout.set(isGrid ? "list" : "grid")],
    Details: directory && ["info", () => details.toggle(), { isPressed: details.isShown }],
  });
}
