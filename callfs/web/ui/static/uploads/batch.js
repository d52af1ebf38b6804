// One choice of files and folders for one destination, and the state of each of them.

import { join, parentOf } from "../common/paths.js";
import { matchesSums, SourceChanged } from "./digests.js";

/**
 * The part of an item that the browser remembers.
 * @typedef {object} Record
 * @property {string} source Its path within the choice. This identifies it in its batch.
 * @property {string} path Its path on the server. "Keep both" and a move of its folder change it.
 * @property {State} state
 * @property {boolean} isFolder
 * @property {number} size
 * @property {number} [lastModified]
 * @property {string[]} sums The checksums of the leading blocks. They cover all content that the server may have.
 * @property {string} [upload] The URL or ID of its unfinished upload in chunks.
 * @property {number} [confirmed] The bytes of that upload that the server has confirmed.
 * @property {number} [number] The number in its name, once the user has chosen "Keep both".
 * @property {boolean} [isPrivate] Whether it is kept beside a private file, and so must be private too.
 * @property {string} [problem] The reason why it failed, without its name.
 *
 * @typedef {"waiting" | "stored" | "conflict" | "skipped" | "failed"} State
 *
 * The part that ends with the page.
 * @typedef {object} Progress
 * @property {File} [file] It is missing after a reload, and once it has become unreadable.
 * @property {boolean} [isUnchecked] Whether `file` was chosen again, and has not been compared with `sums` yet.
 * @property {boolean} [wasStored] Whether it was chosen again after it was stored. It waits until that is confirmed.
 * @property {boolean} [replace]
 * @property {boolean} [tried] Whether a request may have stored it although no response said so.
 * @property {number} [sent] The bytes sent.
 * @property {AbortController} [stop] Aborts it while it is running.
 *
 * @typedef {Record & Progress & {batch: Batch}} Item
 *
 * @typedef {object} Header
 * @property {string} id
 * @property {string} owner The user or the link.
 * @property {string} folder The destination.
 * @property {number} [savedAt]
 * @property {FileSystemHandle[]} [handles]
 * @property {boolean} [omitsEmptyFolders]
 * @property {string} [cursor] The position of the change feed before the first file was sent.
 * @property {string[]} [folders] The value of `Batch.folders` when the batch was saved.
 * @property {string[]} [privateFolders] The folders above the items that were found to be private.
 */

const NOT_CHOSEN = "No longer in the chosen folder.";
// A checksum that no block has. It makes the queue discard what it has sent of the earlier file.
const OTHER_SIZE = "another size";

/** @type {(source: string) => string} */
const rootOf = (source) => source.split("/", 1)[0];

export class Batch {
  /** @type {Map<string, Item>} */
  items = new Map();
  /** The number of items in each state. */
  counts = { waiting: 0, stored: 0, conflict: 0, skipped: 0, failed: 0 };
  bytes = 0;
  storedBytes = 0;
  /** @type {Set<Item>} The items whose records are not saved yet. */
  dirty = new Set();
  /** @type {Set<string>} The folders that are known to exist. An upload must not create them a second time. */
  folders = new Set();
  /** @type {{folder: string, movedTo?: string} | undefined} A folder of the destination that has disappeared. */
  gone;
  /** Whether the stored items were found on the server after the last change. */
  isVerified = false;
  /** @type {(() => void) | undefined} Releases the batch's lock. Only the tab that has the lock changes the batch. */
  unlock;

  /**
   * @param {Header} header
   * @param {Record[]} records
   */
  constructor(header, records = []) {
    this.header = header;
    this.folders = new Set(header.folders);
    for (const record of records) this.#insert(record);
  }

  /** @param {Record} record */
  #insert(record) {
    /** @type {Item} */
    const item = { ...record, batch: this };
    this.items.set(item.source, item);
    this.#count(item, 1);
    return item;
  }

  /** @type {(item: Item, sign: number) => void} */
  #count({ state, size, path }, sign) {
    this.counts[state] += sign;
    this.bytes += sign * size;
    if (state !== "stored") return;
    this.storedBytes += sign * size;
    if (sign > 0) this.noteFolder(parentOf(path));
  }

  /** @param {string} path A folder that exists on the server. */
  noteFolder(path) {
    for (let folder = path; folder.length > this.header.folder.length; folder = parentOf(folder)) this.folders.add(folder);
  }

  /** @type {(item: Item, changes: Partial<Item>) => void} */
  update(item, changes) {
    this.#count(item, -1);
    Object.assign(item, changes);
    this.#count(item, 1);
    this.dirty.add(item);
  }

  /** The number of items that are neither on the server nor skipped by the user. */
  get missing() {
    return this.counts.waiting + this.counts.conflict + this.counts.failed;
  }

  /**
   * Return the bytes of the stored items, and those sent so far of the others.
   * @param {Set<Item>} running
   */
  sentBytes(running) {
    let sent = this.storedBytes;
    for (const item of this.items.values()) {
      if (item.state === "stored" || item.state === "skipped") continue;
      const kept = item.upload ? (item.confirmed ?? 0) : 0;
      sent += running.has(item) ? Math.max(kept, item.sent ?? 0) : kept;
    }
    return sent;
  }

  get isFinished() {
    return !this.missing && this.isVerified;
  }

  /** @param {State} state */
  inState(state) {
    return this.counts[state] ? [...this.items.values()].filter((item) => item.state === state) : [];
  }

  /** Return the missing items that the user must choose again. */
  withoutFile() {
    return this.missing ? [...this.items.values()].filter((item) => !item.file && !item.isFolder && !["stored", "skipped"].includes(item.state)) : [];
  }

  /**
   * Return the innermost folder above a path that is known to exist.
   * @param {string} path
   */
  existingAbove(path) {
    let folder = parentOf(path);
    while (folder.length > this.header.folder.length && !this.folders.has(folder)) folder = parentOf(folder);
    return folder;
  }

  /** @param {import("./sources.js").Choice} choice */
  overlaps({ entries }) {
    return entries.some(({ source }) => this.items.has(source));
  }

  /**
   * Return the entries that have the name of a missing item, but are not its file. They may be from another card.
   * @param {import("./sources.js").Choice} choice
   */
  async rivalsIn({ entries }) {
    const rivals = [];
    for (const entry of entries) {
      const { source, file } = entry;
      const item = this.items.get(source);
      if (!file || item?.lastModified === undefined || ["stored", "skipped"].includes(item.state)) continue;
      const sums = item.sums.filter((sum) => sum !== OTHER_SIZE);
      if (!this.expects(entry) || !(await matchesSums(file, sums).catch(() => false))) rivals.push(entry);
    }
    return rivals;
  }

  /**
   * Return whether an entry has the name, size and time of an item.
   * @param {import("./sources.js").Entry} entry
   */
  expects({ source, file }) {
    const item = this.items.get(source);
    return item !== undefined && item.size === (file?.size ?? 0) && item.lastModified === file?.lastModified;
  }

  /**
   * Add the new entries of a choice, and give the known ones their files. Return the items to queue.
   * @param {import("./sources.js").Choice} choice
   */
  include({ entries, isComplete, omitsEmptyFolders, handles }) {
    if (handles?.length) this.header.handles = handles;
    this.header.omitsEmptyFolders = omitsEmptyFolders;
    this.isVerified = false;
    const sorted = entries.toSorted((first, second) => Number(!first.file) - Number(!second.file) || (first.source < second.source ? -1 : 1));
    const included = sorted.map((entry) => this.#includeEntry(entry));
    const chosen = new Set(included);
    const roots = new Set(entries.map(({ source }) => rootOf(source)));
    for (const item of this.items.values()) {
      if (chosen.has(item) || item.file || ["stored", "skipped"].includes(item.state)) continue;
      if (item.isFolder) included.push(item);
      else if (isComplete && roots.has(rootOf(item.source))) this.update(item, { state: "failed", problem: NOT_CHOSEN });
    }
    return included.filter((item) => item.file || item.isFolder);
  }

  /** @param {import("./sources.js").Entry} entry */
  #includeEntry({ source, file, isUnreadable }) {
    const isFolder = !file && !isUnreadable;
    const size = file?.size ?? 0;
    const item = this.items.get(source) ?? this.#insert({ source, path: join(this.header.folder, source), state: "waiting", isFolder, size, sums: [] });
    if (isUnreadable) {
      this.update(item, { state: "failed", problem: new SourceChanged().message, file: undefined });
    } else {
      const wasStored = item.state === "stored" || item.wasStored;
      // Equal sizes and times prove nothing: two cameras can give different pictures the same name, size and time.
      const sums = item.size === size ? item.sums : [OTHER_SIZE];
      this.update(item, { state: "waiting", file, isFolder, size, lastModified: file?.lastModified, sums, isUnchecked: true, wasStored, replace: false });
    }
    return item;
  }
}

/**
 * @param {Item} item
 * @returns {Record}
 */
export function recordOf({ source, path, state, isFolder, size, lastModified, sums, upload, confirmed, number, isPrivate, problem }) {
  return { source, path, state, isFolder, size, lastModified, sums, upload, confirmed, number, isPrivate, problem };
}
