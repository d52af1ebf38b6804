// The upload queue. It sends several files in parallel, retries after an outage, and asks before overwriting.
// If the server stays busy, the queue pauses, so that no file fails and the user decides when to go on.

import { createFolder, ifPrivate } from "../common/api.js";
import { Patience, sleep } from "../common/busy.js";
import { maxInFlight } from "../common/parallel.js";
import { join } from "../common/paths.js";
import { MAX_NUMBER, numbered } from "../files/conflicts.js";
import { Destination } from "./destination.js";
import { discardItem, FileExists, isResumable, LARGE_BYTES, send } from "./sending.js";

// More large files would only compete for the link.
const MAX_LARGE = 3;
const isLarge = ({ file }) => file?.size > LARGE_BYTES;
const MAX_DELAY_MS = 15_000;
// The server or a proxy is temporarily unavailable. After 401, the queue is paused until the user has signed in again.
const isOutage = ({ status }) => !status || [401, 408, 429, 502, 503, 504].includes(status);
// Another request won a race, or the file is locked. A resumable upload also gets 423 until it is published.
const isContention = ({ status, code }) => code === "CONFLICT" || status === 423;
const MAX_CONTENDED_ATTEMPTS = 5;
// tus also reports an outage as 423, and publishing takes longer for a larger file. Failing loses no progress.
const MAX_RESUMABLE_ATTEMPTS = 8;
const BYTES_PER_ATTEMPT = 500_000_000;
const maxAttempts = (item) => (isResumable(item) ? MAX_RESUMABLE_ATTEMPTS + item.file.size / BYTES_PER_ATTEMPT : MAX_CONTENDED_ATTEMPTS);
const SPEED_WINDOW_MS = 5000;

/** Yield each dropped file as `{file, path}`. An empty folder has only a `path`. */
export async function* filesOf(transfer) {
  const entries = [...transfer.items].map((item) => item.webkitGetAsEntry?.()).filter(Boolean);
  for (const entry of entries) yield* filesBelow(entry, "");
}

async function* filesBelow(entry, folder) {
  const path = `${folder}/${entry.name}`;
  if (entry.isFile) {
    yield { path, file: await new Promise((resolve, reject) => entry.file(resolve, reject)) };
    return;
  }
  const reader = entry.createReader();
  let empty = true;
  // The reader returns batches, ending with an empty one.
  for (;;) {
    const batch = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (!batch.length) break;
    empty = false;
    for (const each of batch) yield* filesBelow(each, path);
  }
  if (empty) yield { path };
}

function count(totals, { file }, sign = 1) {
  totals.files += sign;
  totals.bytes += sign * (file?.size ?? 0);
}

/** Give a file that is to be kept beside an existing one the next numbered name. Return false if none is left. */
function renumber(item) {
  item.original ??= item.path;
  item.number = (item.number ?? 1) + 1;
  Object.assign(item, { path: numbered(item.original, item.number), tried: false });
  return item.number <= MAX_NUMBER;
}

export class Uploads {
  /** `changed` is called when the state changes. */
  constructor(changed) {
    this.changed = changed;
    this.reset();
  }

  reset() {
    this.waiting = [];
    this.running = new Set();
    this.reading = 0;
    this.conflicts = [];
    this.failed = [];
    this.total = { files: 0, bytes: 0 };
    // `done` includes the files that failed or were refused, and `stored` does not.
    this.done = { files: 0, bytes: 0 };
    this.stored = { files: 0, bytes: 0 };
    this.skipped = 0;
    this.offline = false;
    this.paused = false;
    this.isServerBusy = false;
    this.patience = new Patience();
    this.samples = [];
  }

  get busy() {
    return this.waiting.length + this.running.size + this.reading > 0;
  }

  /** Queue files as they are discovered. The queue stays busy until all are found or it is canceled. */
  async addAll(files, folder) {
    const destination = new Destination(folder);
    const { total } = this;
    let isReachable = true;
    this.reading += 1;
    try {
      for await (const { path, file } of files) {
        if (this.total !== total) return;
        const target = join(folder, path.slice(1));
        this.add({ path: target, file, destination });
        // The folder may be moved while the file waits. If the lookup fails, the upload repeats it.
        if (isReachable) await destination.privateAbove(target).catch(() => (isReachable = false));
      }
    } finally {
      if (this.total === total) this.reading -= 1;
      this.changed();
    }
  }

  /** Queue a file, or a folder if `file` is undefined. The `destination` supplies `privateFolder` if that is not known. */
  add({ path, file, destination, privateFolder, isPrivate }) {
    this.waiting.push({ path, file, destination, privateFolder, isPrivate, replace: false, sent: 0 });
    count(this.total, { file });
    this.next();
  }

  /** Queue the files that already existed again, with `replace` or `keepsBoth`. */
  resolveConflicts(choice) {
    const items = this.conflicts.splice(0);
    if (choice.keepsBoth) items.forEach(renumber);
    this.requeue(items, choice);
  }

  skipConflicts() {
    this.skipped += this.conflicts.splice(0).length;
    this.changed();
  }

  retryFailed() {
    this.requeue(this.failed.splice(0));
  }

  requeue(items, changes) {
    for (const item of items) {
      count(this.done, item, -1);
      this.waiting.push({ ...item, ...changes });
    }
    this.next();
  }

  cancel() {
    const pending = [...this.running, ...this.waiting];
    this.reset();
    for (const item of pending) {
      item.stop?.abort();
      discardItem(item);
    }
    this.changed();
  }

  /** Stop sending. The server keeps the data received so far. */
  pause() {
    const running = [...this.running];
    this.paused = true;
    this.running.clear();
    this.waiting.unshift(...running);
    for (const item of running) item.stop.abort();
    this.changed();
  }

  resume() {
    this.noteAdmission();
    this.paused = false;
    this.samples = [];
    this.next();
  }

  /** The bytes sent, including those of uploads in progress. */
  get sent() {
    let bytes = this.done.bytes;
    for (const item of [...this.running, ...(this.paused ? this.waiting : [])]) bytes += item.sent;
    return bytes;
  }

  /** Bytes per second over the last few seconds. */
  get speed() {
    const now = performance.now();
    this.samples.push([now, this.sent]);
    while (this.samples.length > 2 && now - this.samples[0][0] > SPEED_WINDOW_MS) this.samples.shift();
    const [since, before] = this.samples[0];
    return now > since ? Math.max((this.sent - before) / (now - since), 0) * 1000 : 0;
  }

  hasRoomFor(item) {
    return this.running.size < maxInFlight() && (!isLarge(item) || [...this.running].filter(isLarge).length < MAX_LARGE);
  }

  next() {
    while (!this.paused && this.waiting.length && this.hasRoomFor(this.waiting[0])) {
      const item = this.waiting.shift();
      const stop = (item.stop = new AbortController());
      this.running.add(item);
      this.run(item, stop.signal).finally(() => {
        if (!stop.signal.aborted && this.running.delete(item)) this.next();
        this.changed();
      });
    }
    this.changed();
  }

  noteAdmission() {
    this.isServerBusy = false;
    this.patience.reset();
  }

  /** Wait after a refusal, or pause if the server has accepted nothing for too long. */
  async waitForServer(item, error, signal) {
    Object.assign(this, { isServerBusy: true, offline: false });
    item.sent = item.confirmed ?? 0;
    const delay = this.patience.delay(error.delay);
    if (delay === undefined) return this.pause();
    this.changed();
    await sleep(delay, signal);
  }

  async run(item, signal) {
    let wait = 500;
    let contended = 0;
    let confirmed = 0;
    function isTransient(error) {
      if (item.confirmed > confirmed) [confirmed, contended] = [item.confirmed, 0];
      return isOutage(error) || (isContention(error) && ++contended < maxAttempts(item));
    }
    while (!signal.aborted) {
      try {
        item.privateFolder ??= await item.destination?.privateAbove(item.path);
        if (signal.aborted) return;
        await (item.file ? send(item, () => this.noteAdmission()) : createFolder(item.path, ifPrivate(item.privateFolder)));
        if (signal.aborted) return;
        this.offline = false;
        this.noteAdmission();
        count(this.stored, item);
      } catch (error) {
        if (signal.aborted) return;
        if (error.isBusy) {
          await this.waitForServer(item, error, signal);
          continue;
        }
        if (error instanceof FileExists && item.keepsBoth && renumber(item)) continue;
        // A file that is kept beside a private one is probably an edited copy of it.
        if (error instanceof FileExists) this.conflicts.push({ ...item, sent: 0, tried: false, isPrivate: error.isPrivate });
        else if (!isTransient(error)) this.failed.push({ ...item, sent: 0, error });
        else {
          this.offline = !error.status || error.status > 423;
          this.changed();
          // A lock can ask for a long delay, but the user should hear of it soon.
          await sleep(Math.max(wait, (isOutage(error) && error.delay) || 0), signal);
          wait = Math.min(2 * wait, MAX_DELAY_MS);
          continue;
        }
      }
      // Count the item as done even if it failed, so that the bar tracks the rest.
      count(this.done, item);
      item.sent = 0;
      return;
    }
  }
}
