// Lists the files and empty folders that the user has chosen or dropped.
//
// File handles are used only to find the files of a remembered batch again. They cannot list a folder reliably:
// Chromium silently hides names such as "a.lnk", "desktop.ini" and "12:30.jpg" from them.

import { withSuffix } from "../common/paths.js";

/**
 * A file, or an empty folder if it has neither `file` nor `isUnreadable`. `source` is its path within the choice.
 * @typedef {{source: string, file?: File, isUnreadable?: boolean}} Entry
 *
 * `isComplete` says that the entries include every file of their folders.
 * @typedef {{entries: Entry[], isComplete?: boolean, omitsEmptyFolders?: boolean, handles?: FileSystemHandle[]}} Choice
 */

/**
 * Number the repeated names, as Chromium does for a drop. One choice can have files and folders from several folders.
 * @param {{name: string, isFolder?: boolean}[]} roots
 */
function distinctNames(roots) {
  const taken = new Set(roots.map(({ name }) => name));
  const seen = new Set();
  return roots.map(({ name, isFolder }) => {
    let free = name;
    for (let number = 1; seen.has(name) && taken.has(free); number++) free = isFolder ? `${name} (${number})` : withSuffix(name, number);
    seen.add(name);
    taken.add(free);
    return free;
  });
}

/**
 * @param {File[]} files The files of an input element.
 * @returns {Choice}
 */
export function picked(files) {
  const names = distinctNames(files.map((file) => ({ name: file.webkitRelativePath || file.name })));
  const entries = files.map((file, index) => ({ source: names[index], file }));
  return { entries, isComplete: true, omitsEmptyFolders: files.some((file) => file.webkitRelativePath) };
}

/**
 * Call this while the drop event is handled, because the browser clears its data afterwards.
 * @param {DataTransfer} transfer
 * @returns {Promise<Choice>}
 */
export async function dropped(transfer) {
  const items = [...transfer.items].filter(({ kind }) => kind === "file");
  const roots = items.map((item) => ({ entry: item.webkitGetAsEntry(), file: item.getAsFile() }));
  // Asking for a handle crashes some versions of Chromium on a page without HTTPS.
  const handles = isSecureContext ? items.map((item) => /** @type {any} */ (item).getAsFileSystemHandle?.().catch(() => null)) : [];
  /** @type {Entry[]} */
  const entries = [];
  const names = distinctNames(roots.map(({ entry, file }) => ({ name: (entry ?? file)?.name ?? "", isFolder: entry?.isDirectory })));
  for (const [index, { entry, file }] of roots.entries()) {
    if (entry) await addDropped(entry, names[index], entries);
    else if (file) entries.push({ source: names[index], file });
  }
  return { entries, isComplete: true, handles: (await Promise.all(handles)).filter(Boolean) };
}

/**
 * @param {FileSystemEntry} entry
 * @param {string} source
 * @param {Entry[]} entries
 */
async function addDropped(entry, source, entries) {
  try {
    if (entry.isFile) {
      entries.push({ source, file: await new Promise((resolve, reject) => /** @type {FileSystemFileEntry} */ (entry).file(resolve, reject)) });
      return;
    }
    const reader = /** @type {FileSystemDirectoryEntry} */ (entry).createReader();
    const before = entries.length;
    // The reader returns pages, ending with an empty one.
    for (;;) {
      /** @type {FileSystemEntry[]} */
      const page = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
      if (!page.length) break;
      await Promise.all(page.map((each) => addDropped(each, `${source}/${each.name}`, entries)));
    }
    if (!entries.slice(before).some((each) => each.source.startsWith(`${source}/`))) entries.push({ source });
  } catch {
    entries.push({ source, isUnreadable: true });
  }
}

/**
 * Return the files that remembered handles still lead to. The browser may ask the user for permission.
 * @param {any[]} handles
 * @returns {Promise<Choice>}
 */
export async function reopened(handles) {
  /** @type {Entry[]} */
  const entries = [];
  /** @type {(handle: any, source: string) => Promise<void>} */
  async function add(handle, source) {
    try {
      if (handle.kind === "file") entries.push({ source, file: await handle.getFile() });
      else for await (const child of handle.values()) await add(child, `${source}/${child.name}`);
    } catch {
      // The batch goes on asking for these files.
    }
  }
  const names = distinctNames(handles.map(({ name, kind }) => ({ name, isFolder: kind === "directory" })));
  for (const [index, handle] of handles.entries()) {
    if ((await handle.requestPermission().catch(() => "denied")) === "granted") await add(handle, names[index]);
  }
  return { entries };
}
