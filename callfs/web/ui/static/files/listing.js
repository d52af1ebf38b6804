// The entries of a folder, the results of a search or the recent files, kept up to date.
//
// A listing of up to MAX_HELD entries is held in memory and sorted. A longer one stays in the server's order. Only the
// cursor of each page and a few recently used pages are kept, so its memory use does not depend on its length.
// Sorting or filtering a long listing loads all of it, so the remembered order applies only to a short one.

import { get, urlOf } from "../common/api.js";
import { isWithin, parentOf } from "../common/paths.js";
import { matcher, searchQuery } from "../common/words.js";
import { follow } from "./changes.js";
import { isFolder } from "./kinds.js";
import { order as preferredOrder } from "./preferences.js";

const FIRST_PAGE_SIZE = 100;
const PAGE_SIZE = 1000;
const MAX_HELD = 50_000;
const MAX_CACHED_PAGES = 4;
const RECENT_FILES = 100;
const RETRY_MS = 3000;
// Files that macOS and Windows create for themselves.
const SYSTEM_FILE = /^(\.DS_Store|\._.+|Thumbs\.db|desktop\.ini)$/is;
// The folder in which scripts around rclone bisync keep their markers.
const SYNC_MARKERS = ".sync-markers";

const byName = new Intl.Collator(undefined, { numeric: true, sensitivity: "base" });
const ORDERS = {
  name: (a, b) => byName.compare(a.name, b.name),
  size: (a, b) => a.size - b.size,
  mtime: (a, b) => (a.mtime < b.mtime ? -1 : a.mtime > b.mtime ? 1 : 0),
};

const isSystemFile = (entry) => (isFolder(entry) ? entry.name === SYNC_MARKERS : SYSTEM_FILE.test(entry.name));

/** Return a text that identifies the source of a listing. */
export const keyOf = ({ folder, search, isRecent = false, otherHomes = false }) => JSON.stringify([folder, search, isRecent, otherHomes]);

/** Emits "change" whenever its entries or its state change. */
export class Listing extends EventTarget {
  /** The listed folder, with its `actions`. A search and the recent files have none. */
  directory;
  error;
  isLoading = true;
  /** The number of entries, before filtering. */
  total = 0;
  /** The number of system files, which `total` includes only if they are shown. */
  systemCount = 0;
  /** Whether the server has left out older recent files. */
  isIncomplete = false;
  /** The order that the user chose for this listing, such as "-mtime", or undefined for the default. */
  order;
  filter = "";
  /** The sorted and filtered entries, if all of them are in memory. */
  sorted;

  /** The pages as `{cursor, start, items}`. `items` is missing if the page is not in memory. */
  #pages = [];
  /** The pages of a long listing that are in memory or being fetched, least recently used first. */
  #cached = new Set();
  #isScanning = false;
  #scan = new AbortController();
  #life = new AbortController();

  /** List a folder. With `search`, list the entries below it whose names match, and with `isRecent` its recent files. */
  constructor({ folder, search, isRecent, otherHomes, showsSystemFiles }) {
    super();
    Object.assign(this, { folder, search, isRecent, otherHomes, showsSystemFiles });
    this.key = keyOf(this);
    this.isFolder = !search && !isRecent;
  }

  /** The order of the entries, or undefined if it is the server's. */
  get shownOrder() {
    return this.order ?? (this.sorted && !this.isRecent ? preferredOrder.value : undefined);
  }

  /** Load the entries, and again after every change that affects them, until `stop` is called. */
  start() {
    const isChild = (path) => path && (!this.isFolder || parentOf(path) === this.folder || isWithin(this.folder, path));
    follow(this.folder, (change) => isChild(change.path) || isChild(change.old_path), () => this.reload(), this.#life.signal);
  }

  stop() {
    this.#life.abort();
    this.#scan.abort();
  }

  get count() {
    return this.sorted?.length ?? this.total;
  }

  /** Return the entry at an index. If it is not in memory, fetch it in the background and return undefined. */
  at(index) {
    if (this.sorted) return this.sorted[index];
    const page = this.#pageOf(index);
    if (!page) return undefined;
    this.#use(page).catch(() => {});
    return page.items?.[index - page.start];
  }

  /** Return the entries from index `from` up to but excluding `to`. */
  async slice(from, to) {
    if (this.sorted) return this.sorted.slice(from, to);
    const entries = [];
    for (const page of this.#pages.slice(this.#pages.indexOf(this.#pageOf(from)))) {
      if (page.start >= to) break;
      entries.push(...(await this.#use(page)).slice(Math.max(from - page.start, 0), to - page.start));
    }
    return entries;
  }

  /** Return the index of a path, or -1 if its entry is not in memory. */
  indexOf(path) {
    for (const { start, items } of this.sorted ? [{ start: 0, items: this.sorted }] : this.#pages) {
      const index = items?.findIndex((entry) => entry.path === path) ?? -1;
      if (index >= 0) return start + index;
    }
    return -1;
  }

  /** Change `order` or `filter`. */
  arrange(changes) {
    const wantedAll = this.#wantsAll;
    Object.assign(this, changes);
    if (this.sorted) this.#sort();
    else if (this.#wantsAll !== wantedAll) this.#startOver();
    // A scan in progress has already dropped pages.
    if (this.sorted && this.#wantsAll && !wantedAll && this.#isScanning) this.reload();
    this.#changed();
  }

  /** Hide the entries until they have been read again, because they do not match the filter or order. */
  #startOver() {
    this.isLoading = true;
    this.#show([], 0, this.directory, false);
    this.reload();
  }

  /** Read the listing again. The old entries stay visible meanwhile. */
  async reload() {
    if (this.#life.signal.aborted) return;
    this.#isScanning = true;
    this.#scan.abort();
    const { signal } = (this.#scan = new AbortController());
    // The rest of a long listing takes a while, so update its visible part first.
    for (const page of this.#cached) page.loading = undefined;
    this.#changed();
    try {
      await this.#read(signal, this.total === 0 || this.isLoading);
      this.error = undefined;
    } catch (error) {
      if (signal.aborted) return;
      this.#fail(error);
    }
    this.isLoading = this.#isScanning = false;
    this.#changed();
  }

  #fail(error) {
    this.error = error;
    if ([400, 403, 404].includes(error.status)) this.#show([], 0, undefined);
    else setTimeout(() => this.error === error && this.reload(), RETRY_MS);
    this.#changed();
  }

  get #wantsAll() {
    return Boolean(this.order || this.filter);
  }

  async #read(signal, showsProgress) {
    const pages = [];
    let total = 0;
    let cursor;
    let systemCount = 0;
    do {
      const { items, next_cursor: next, actions, systemFiles, incomplete } = await this.#fetch(cursor, signal);
      signal.throwIfAborted();
      const isKept = this.#wantsAll || total + items.length <= MAX_HELD;
      if (items.length) pages.push({ cursor, start: total, items: isKept ? items : undefined });
      total += items.length;
      systemCount += systemFiles;
      cursor = next;
      if (!cursor) Object.assign(this, { systemCount, isIncomplete: Boolean(incomplete) });
      const directory = this.isFolder ? { path: this.folder, type: "directory", actions } : undefined;
      if ((showsProgress && !this.#wantsAll) || !cursor) this.#show(pages, total, directory, !cursor);
    } while (cursor);
  }

  #show(pages, total, directory, isComplete = true) {
    if (pages !== this.#pages) {
      // Show the old content of the visible pages until they have been fetched again.
      for (const old of this.#cached) {
        const page = pages.find(({ start }) => start === old.start);
        if (page) page.items ??= old.items;
      }
      this.#cached = new Set();
    }
    Object.assign(this, { total, directory });
    this.#pages = pages;
    this.sorted = undefined;
    if (isComplete && (this.#wantsAll || total <= MAX_HELD)) this.#sort();
    else if (isComplete) for (const page of pages) if (page.items) this.#cached.add(page);
    this.#changed();
  }

  #sort() {
    const matches = matcher(this.filter);
    this.sorted = this.#pages.flatMap((page) => page.items).filter((entry) => !this.filter || matches(entry.name));
    const order = this.shownOrder;
    if (!order) return;
    const [compare, sign] = [ORDERS[order.replace("-", "")], order.startsWith("-") ? -1 : 1];
    this.sorted.sort((a, b) => isFolder(b) - isFolder(a) || sign * compare(a, b) || ORDERS.name(a, b));
  }

  #pageOf(index) {
    return index < this.total ? this.#pages.findLast((page) => page.start <= index) : undefined;
  }

  /** Return the entries of a page of a long listing, fetching them unless that has been done since the last scan. */
  #use(page) {
    // A scan in progress may still need its pages for sorting.
    if (page.items && !this.#cached.has(page)) return Promise.resolve(page.items);
    this.#cached.delete(page);
    this.#cached.add(page);
    for (const old of [...this.#cached].slice(0, -MAX_CACHED_PAGES)) {
      this.#cached.delete(old);
      old.items = old.loading = undefined;
    }
    page.loading ??= this.#fetch(page.cursor, this.#life.signal).then(
      ({ items }) => {
        if (this.#cached.has(page)) page.items = items;
        this.#changed();
        return items;
      },
      (error) => {
        this.#fail(error);
        throw error;
      },
    );
    return page.loading;
  }

  async #fetch(cursor, signal) {
    const query = { actions: true, cursor, limit: cursor ? PAGE_SIZE : FIRST_PAGE_SIZE };
    let url = urlOf(this.folder, query, "directories");
    if (this.search) url = urlOf(this.folder, { ...query, ...searchQuery(this.search) }, "search");
    else if (this.isRecent) url = urlOf(this.folder, { actions: true, limit: RECENT_FILES, other_homes: this.otherHomes }, "recent");
    const page = await get(url, signal);
    const ordinary = page.items.filter((entry) => !isSystemFile(entry));
    return { ...page, items: this.showsSystemFiles ? page.items : ordinary, systemFiles: page.items.length - ordinary.length };
  }

  #changed() {
    this.dispatchEvent(new Event("change"));
  }
}
