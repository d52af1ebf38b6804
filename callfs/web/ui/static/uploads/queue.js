// The upload queue of the web UI and of upload links. It sends several files in parallel, and retries after an outage.
// If the server stays busy, the queue pauses, so that no file fails and the user decides when to go on.

import { Patience, sleep } from "../common/busy.js";
import { maxInFlight } from "../common/parallel.js";
import { BLOCK_BYTES, blockSum, matchesSums, read, SourceChanged } from "./digests.js";

/**
 * @typedef {import("./batch.js").Item} Item
 * @typedef {import("./batch.js").Batch} Batch
 *
 * The means of one attempt to send an item.
 * @typedef {object} Attempt
 * @property {AbortSignal} signal
 * @property {(end: number) => Promise<void>} noteSums Call it before sending the bytes up to `end`.
 * @property {() => Promise<void>} save Saves the item. Call it before sending a chunk.
 * @property {(sent: number) => void} report Call it when more bytes have been sent.
 * @property {(offset: number) => void} confirm Call it when the server has stored a chunk.
 *
 * The receiver of uploads: a user's folders, or a link.
 * @typedef {object} Target
 * @property {(item: Item, attempt: Attempt) => Promise<"stored" | "conflict" | "skipped">} send It is safe to repeat.
 * @property {(item: Item) => void} discard Frees the space of an unfinished upload in chunks.
 * @property {(batch: Batch) => Promise<void>} [prepare] Learns about the destination of newly chosen items.
 * @property {(batch: Batch, signal: AbortSignal) => Promise<Item[]>} [absent] Returns the stored items that the server lacks.
 */

export const LARGE_BYTES = 8_000_000;
// More large files would only compete for the link.
const MAX_LARGE = 3;
const MAX_DELAY_MS = 15_000;
const MAX_CONTENDED_ATTEMPTS = 5;
// tus also reports an outage as 423, and publishing takes longer for a larger file. Failing loses no progress.
const MAX_RESUMABLE_ATTEMPTS = 8;
const BYTES_PER_ATTEMPT = 500_000_000;
const ABSENT = "Moved, changed or deleted on the server after the upload.";

/** @type {(item: Item) => boolean} */
const isLarge = ({ size }) => size > LARGE_BYTES;
/**
 * The server or a proxy is temporarily unavailable. After 401, the queue is paused until the user has signed in again.
 * @type {(error: any) => boolean}
 */
const isOutage = ({ status }) => [0, 401, 408, 429, 499, 502, 503, 504].includes(status);
/**
 * Another request won a race, or the file is locked. A resumable upload also gets 423 until it is published.
 * @type {(error: any) => boolean}
 */
const isContention = ({ status, code }) => code === "CONFLICT" || status === 423;
/** @type {(item: Item) => number} */
const maxAttempts = ({ upload, size }) => (upload ? MAX_RESUMABLE_ATTEMPTS + size / BYTES_PER_ATTEMPT : MAX_CONTENDED_ATTEMPTS);

/** @type {(item: Item, end: number, signal: AbortSignal) => Promise<void>} */
async function noteSums({ file, sums }, end, signal) {
  while (file && sums.length * BLOCK_BYTES < Math.min(end, file.size)) {
    const sum = await blockSum(file, sums.length);
    signal.throwIfAborted();
    sums.push(sum);
  }
}

/**
 * A browser reports a request with an unreadable file as a network error.
 * @type {(item: Item) => Promise<boolean>}
 */
async function isUnreadable({ file }) {
  return file !== undefined && read(file.slice(0, 1)).then(() => false, () => true);
}

export class Queue {
  /** @type {Item[]} The next item is the last one. */
  #waiting = [];
  /** @type {Set<Item>} */
  running = new Set();
  /** @type {Map<Batch, AbortController>} */
  #verifying = new Map();
  /** @type {Set<Batch>} The batches to verify once nothing else is left to do. */
  #unverified = new Set();
  #patience = new Patience();
  paused = false;
  offline = false;
  isServerBusy = false;

  /**
   * @param {Target} target
   * @param {{changed: () => void, save: (batch: Batch) => Promise<void>, settled: (batch: Batch) => void}} observer
   */
  constructor(target, observer) {
    this.target = target;
    this.observer = observer;
  }

  get busy() {
    return this.#waiting.length + this.running.size + this.#unverified.size > 0;
  }

  /**
   * Queue items of a batch, and then its verification. An item that is already queued or running starts again.
   * @type {(batch: Batch, items: Item[]) => void}
   */
  add(batch, items) {
    if (!this.busy) this.#resetStatus();
    const added = new Set(items);
    this.#stop((item) => added.has(item));
    this.#stopVerifying(batch);
    for (const item of items) {
      if (item.state !== "waiting") batch.update(item, { state: "waiting", problem: undefined });
    }
    this.#waiting = items.toReversed().concat(this.#waiting);
    batch.isVerified = false;
    this.#unverified.add(batch);
    this.#next();
  }

  /** @param {Batch} batch */
  remove(batch) {
    this.#stop((item) => item.batch === batch);
    this.#stopVerifying(batch);
    this.#unverified.delete(batch);
    this.#next();
  }

  /** @param {(item: Item) => boolean} matches */
  #stop(matches) {
    this.#waiting = this.#waiting.filter((item) => !matches(item));
    for (const item of [...this.running].filter(matches)) {
      item.stop?.abort();
      this.running.delete(item);
    }
  }

  /** @param {Batch} batch */
  #stopVerifying(batch) {
    this.#verifying.get(batch)?.abort();
    this.#verifying.delete(batch);
  }

  /** Stop sending. The server keeps the data received so far. */
  pause() {
    const running = [...this.running];
    this.paused = true;
    this.#stop((item) => this.running.has(item));
    this.#waiting.push(...running.reverse());
    for (const batch of this.#unverified) this.#stopVerifying(batch);
    this.observer.changed();
  }

  resume() {
    this.#resetStatus();
    this.#next();
  }

  #resetStatus() {
    this.paused = false;
    this.#noteAdmission();
  }

  #noteAdmission() {
    this.offline = this.isServerBusy = false;
    this.#patience.reset();
  }

  /** @param {Item} item */
  #hasRoomFor(item) {
    // Empty folders come last, so that they take none of a link's uses from files.
    if (item.isFolder && [...this.running].some(({ isFolder }) => !isFolder)) return false;
    return this.running.size < maxInFlight() && (!isLarge(item) || [...this.running].filter(isLarge).length < MAX_LARGE);
  }

  #next() {
    for (let item = this.#waiting.at(-1); item && !this.paused && this.#hasRoomFor(item); item = this.#waiting.at(-1)) {
      this.#waiting.pop();
      this.#run(item);
    }
    if (!this.paused && !this.#waiting.length && !this.running.size) {
      for (const batch of this.#unverified) if (!this.#verifying.has(batch)) this.#verify(batch);
    }
    this.observer.changed();
  }

  /** @param {Item} item */
  async #run(item) {
    item.stop = new AbortController();
    const { signal } = item.stop;
    this.running.add(item);
    /** @type {Partial<Item>} */
    let outcome;
    try {
      outcome = { state: await this.#persevere(() => this.#attempt(item, signal), signal, item) };
      // The user agreed to replace one file, and not the one that may be there later.
      if (outcome.state === "stored") outcome.replace = false;
    } catch (error) {
      outcome = { state: "failed", problem: /** @type {Error} */ (error).message };
      if (error instanceof SourceChanged) outcome.file = undefined;
    }
    if (signal.aborted) return;
    item.batch.update(item, { ...outcome, sent: 0, wasStored: false });
    this.running.delete(item);
    this.#next();
  }

  /** @type {(item: Item, signal: AbortSignal) => Promise<import("./batch.js").State>} */
  async #attempt(item, signal) {
    const { batch } = item;
    if (item.isUnchecked && item.file && !(await matchesSums(item.file, item.sums, signal))) {
      signal.throwIfAborted();
      this.target.discard(item);
      batch.update(item, { sums: [], upload: undefined, tried: false, wasStored: false });
    }
    signal.throwIfAborted();
    item.isUnchecked = false;
    const state = await this.target.send(item, {
      signal,
      noteSums: (end) => noteSums(item, end, signal),
      save: async () => {
        signal.throwIfAborted();
        batch.dirty.add(item);
        await this.observer.save(batch);
        signal.throwIfAborted();
      },
      report: (sent) => {
        item.sent = sent;
        this.offline = false;
      },
      confirm: (offset) => {
        item.sent = item.confirmed = offset;
        this.#noteAdmission();
      },
    });
    if (state === "stored") await noteSums(item, item.size, signal);
    return state;
  }

  /**
   * Repeat a job until it succeeds, fails for good, or is aborted.
   * @type {<T>(job: () => Promise<T>, signal: AbortSignal, item?: Item) => Promise<T>}
   */
  async #persevere(job, signal, item) {
    let wait = 500;
    let contended = 0;
    for (;;) {
      signal.throwIfAborted();
      const confirmed = item?.confirmed ?? 0;
      try {
        const result = await job();
        this.#noteAdmission();
        return result;
      } catch (/** @type {any} */ error) {
        signal.throwIfAborted();
        if (item && error.status === 0 && (await isUnreadable(item))) throw new SourceChanged();
        if (item) item.sent = item.confirmed ?? 0;
        if ((item?.confirmed ?? 0) > confirmed) contended = 0;
        if (error.isBusy) {
          await this.#waitForServer(error.delay, signal);
          continue;
        }
        if (!isOutage(error) && !(item && isContention(error) && ++contended < maxAttempts(item))) throw error;
        this.offline = isOutage(error) && ![401, 429].includes(error.status);
        this.observer.changed();
        // A lock can ask for a long delay, but the user should hear of it soon.
        await sleep(Math.max(wait, (isOutage(error) && error.delay) || 0), signal);
        // A rate limit says how long to wait, and a longer wait would only give other files this one's turn.
        if (error.status !== 429) wait = Math.min(2 * wait, MAX_DELAY_MS);
      }
    }
  }

  /**
   * Wait after a refusal, or pause if the server has accepted nothing for too long.
   * @type {(requested: number | undefined, signal: AbortSignal) => Promise<void>}
   */
  async #waitForServer(requested, signal) {
    this.isServerBusy = true;
    this.offline = false;
    const delay = this.#patience.delay(requested);
    if (delay === undefined) return this.pause();
    this.observer.changed();
    await sleep(delay, signal);
  }

  /**
   * Check that the stored items are still on the server. A long upload gives others time to remove them.
   * @param {Batch} batch
   */
  async #verify(batch) {
    const stop = new AbortController();
    this.#verifying.set(batch, stop);
    let problem = ABSENT;
    const absent = await this.#persevere(async () => (await this.target.absent?.(batch, stop.signal)) ?? [], stop.signal).catch((error) => {
      problem = `The upload could not be confirmed: ${error.message}`;
      return batch.inState("stored");
    });
    if (stop.signal.aborted) return;
    for (const item of absent) batch.update(item, { state: "failed", problem, tried: false });
    this.#verifying.delete(batch);
    this.#unverified.delete(batch);
    batch.isVerified = true;
    this.observer.settled(batch);
    this.observer.changed();
  }
}
