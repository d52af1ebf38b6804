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

/** The entries that wait for a destination, as `{isMove, entries, user}`, or null. */
export const pending = new Store(null);

/** Turn `{id: [label, icon, run, options]}` into a list of actions, without the IDs whose value is false. */
const listed = (actions) =>
  Object.entries(actions).flatMap(([id, action]) => (action ? [{ id, label: action[0], icon: action[1], run: action[2], ...action[3] }] : []));

function showInFolder({ path }) {
  rememberPosition({ key: keyOf({ folder: parentOf(path) }) }, { path, reveals: true });
  navigate(hrefOf(parentOf(path)));
}

/** Return the actions that are permitted on all of these entries. */
export function entryActions(entries, { listing, me, deselect, details }) {
  const all = (action) => entries.length > 0 && entries.every((entry) => may(action, entry));
  const single = entries.length === 1 && entries[0];
  const isWholeFolder = listing.isFolder && !listing.isLoading && entries.length === listing.total;
  const choose = (isMove) => {
    pending.set({ isMove, entries: operations.outermost(entries), user: me.user });
    deselect();
  };
  const remove = async () => (await operations.remove(operations.outermost(entries))) && deselect();
  return listed({
    download: all("read") && ["Download", "download", () => operations.download(entries, isWholeFolder)],
    share: single && all("read") && ["Share", "people", () => share(single)],
    rename: single && all("delete") && ["Rename", "edit", async () => (await operations.rename(single)) && deselect()],
    move: all("delete") && ["Move", "move", () => choose(true)],
    copy: all("read") && me.level !== "read" && ["Copy", "copy", () => choose(false)],
    delete: all("delete") && ["Delete", "trash", remove, { isDanger: true }],
    undo: single && isFolder(single) && all("write") && ["Undo changes", "undo", () => undoChanges(single.path)],
    showInFolder: single && !listing.isFolder && ["Show in folder", "folder", () => showInFolder(single)],
    details: single && ["Details", "info", () => details.toggle(single), { isPressed: details.isShown }],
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
    uploadFiles: canCreate && ["Upload files", "upload", pickFiles, { isMain: true }],
    uploadFolder: canCreate && ["Upload a folder", "uploadFolder", pickFolder],
    newFolder: canCreate && ["New folder", "newFolder", () => operations.newFolder(folder)],
    newFile: canCreate && ["write", "manage"].includes(me.level) && ["New text file", "newFile", newFile],
    share: may("read", directory) && ["Share", "people", () => share({ ...directory, name: nameOf(folder) })],
    undo: may("write", directory) && ["Undo changes", "undo", () => undoChanges(folder)],
    layout: [isGrid ? "List view" : "Grid view", isGrid ? "list" : "grid", () => layout.set(isGrid ? "list" : "grid")],
    details: directory && ["Details", "info", () => details.toggle(), { isPressed: details.isShown }],
  });
}
