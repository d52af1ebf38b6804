// The batches of one user or link: those that this tab sends, and the interrupted ones that the browser remembers.
//
// A batch is saved before its first file is sent, and forgotten only when it is finished or the user discards it.

import { countText } from "../common/format.js";
import { Batch } from "./batch.js";
import * as memory from "./memory.js";
import { Queue } from "./queue.js";
import { reopened } from "./sources.js";
import * as tabs from "./tabs.js";

/** @typedef {import("./sources.js").Choice} Choice */

const SAVE_DELAY_MS = 500;
const IN_OTHER_TAB = "Another tab is working on this upload.";

/** @param {import("./sources.js").Entry[]} rivals */
function warningOf([{ source }, ...others]) {
  const subject = others.length ? `${source} and ${countText(others.length, "other file")} have` : `${source} has`;
  const earlier = others.length ? "versions are" : "version is";
  return `${subject} changed since the upload began. If you continue, the earlier ${earlier} not uploaded. If this is another card or folder, cancel.`;
}

export class Uploads {
  /** @type {Batch[]} The batches that this tab is sending or has sent. */
  batches = [];
  /** @type {Batch[]} The remembered batches that no tab has. */
  interrupted = [];
  /** @type {Set<string>} The IDs of the batches that other tabs have. */
  elsewhere = new Set();
  /** Whether the browser has refused to save a batch. */
  isForgetful = false;
  /** Whether the user is being asked about changed files. */
  isAsking = false;
  /** @type {string | undefined} */
  #owner;
  /** The number of choices that are being read. */
  #reading = 0;
  /** @type {Promise<unknown>} Changes to the lists of batches take turns. */
  #turn = Promise.resolve();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #saveTimer;

  /**
   * @param {import("./queue.js").Target} target
   * @param {() => void} changed It is called when the state changes.
   * @param {(text: string, count: number) => boolean | Promise<boolean>} confirm Asks whether other files may replace missing ones.
   */
  constructor(target, changed, confirm) {
    this.confirm = confirm;
    this.target = target;
    this.changed = changed;
    this.queue = new Queue(target, {
      changed: () => {
        this.#saveSoon();
        changed();
      },
      save: (batch) => this.#save(batch),
      settled: (batch) => (batch.isFinished ? this.#forget(batch) : this.#save(batch)),
    });
    tabs.onChange(() => this.#refresh());
  }

  get busy() {
    return this.#reading > 0 || this.queue.busy;
  }

  /** The sums over all batches. */
  get totals() {
    const totals = { files: 0, bytes: 0, missing: 0, stored: 0, failed: 0, conflict: 0, skipped: 0 };
    for (const batch of [...this.batches, ...this.interrupted]) {
      totals.files += batch.items.size;
      for (const name of /** @type {const} */ (["bytes", "missing"])) totals[name] += batch[name];
      for (const state of /** @type {const} */ (["stored", "failed", "conflict", "skipped"])) totals[state] += batch.counts[state];
    }
    return totals;
  }

  /**
   * Stop sending, leave the unfinished batches to their owner, and show those of another one.
   * @param {string | undefined} owner
   */
  setOwner(owner) {
    this.queue.pause();
    for (const batch of this.batches.splice(0)) {
      this.queue.remove(batch);
      this.#save(batch).then(() => this.#release(batch));
    }
    this.interrupted = [];
    this.elsewhere.clear();
    this.#owner = owner;
    return this.#refresh();
  }

  /**
   * Run a job after the earlier ones. It must call `check` after each wait, which ends it if the owner has changed.
   * @param {(owner: string, check: () => void) => Promise<void>} job
   */
  #inTurn(job) {
    const owner = this.#owner;
    const check = () => {
      if (owner !== this.#owner) throw new DOMException("The user has changed.", "AbortError");
    };
    const done = this.#turn.then(() => (owner === undefined || owner !== this.#owner ? undefined : job(owner, check)));
    this.#turn = done.catch(() => {});
    return done.finally(() => this.changed());
  }

  #refresh() {
    return this.#inTurn(async (owner, check) => {
      const ids = (await memory.list(owner)).filter((id) => !this.batches.some(({ header }) => header.id === id));
      const found = await Promise.all(ids.map(async (id) => ((await tabs.isTaken(id)) ? this.#watch(id) : memory.load(id))));
      check();
      this.interrupted = found.filter((batch) => batch !== undefined);
    }).catch(() => {});
  }

  /**
   * @param {string} id
   * @returns {undefined}
   */
  #watch(id) {
    if (this.elsewhere.has(id)) return;
    this.elsewhere.add(id);
    tabs.untilFree(id).then(() => {
      this.elsewhere.delete(id);
      this.#refresh();
    });
  }

  /**
   * Upload a choice into a folder. It continues the earlier batches for that folder, but replaces no missing file.
   * @type {(choosing: Choice | Promise<Choice>, folder: string) => Promise<void>}
   */
  add(choosing, folder) {
    return this.#read(choosing, async (choice, owner, check) => {
      if (!choice.entries.length) throw new Error("No files were chosen. To upload an empty folder, drop it on the page.");
      let rest = choice;
      for (const batch of await this.#batchesFor(owner, folder)) {
        if (!batch.overlaps(rest)) continue;
        const rivals = new Set(await batch.rivalsIn(rest));
        const own = new Set(rest.entries.filter((entry) => !rivals.has(entry) && batch.expects(entry)));
        if (!rivals.size) return this.#start(await this.#take(batch), rest, check);
        if (own.size) await this.#start(await this.#take(batch), { entries: [...own] }, check);
        rest = { ...rest, entries: rest.entries.filter((entry) => !own.has(entry)), isComplete: rest.isComplete && !own.size };
      }
      const id = [...crypto.getRandomValues(new Uint32Array(4))].map((each) => each.toString(36)).join("-");
      await this.#start(Object.assign(new Batch({ id, owner, folder }), { unlock: await tabs.take(id, true) }), rest, check);
    });
  }

  /**
   * Return the batches of all tabs for a folder, the unfinished ones first.
   * @type {(owner: string, folder: string) => Promise<Batch[]>}
   */
  async #batchesFor(owner, folder) {
    const here = [...this.batches, ...this.interrupted];
    const ids = (await memory.list(owner).catch(() => [])).filter((id) => !here.some(({ header }) => header.id === id));
    const others = await Promise.all(ids.map((id) => memory.load(id).catch(() => undefined)));
    const all = [...here, ...others.filter((batch) => batch !== undefined)];
    return all.filter(({ header }) => header.folder === folder).sort((first, second) => Number(first.isFinished) - Number(second.isFinished));
  }

  /**
   * Continue a batch with the files that the user has chosen again, or else with its remembered handles.
   * @type {(batch: Batch, choosing?: Choice) => Promise<void>}
   */
  resume(batch, choosing) {
    return this.#read(choosing ?? reopened(batch.header.handles ?? []), async (choice, _, check) => {
      const rivals = await batch.rivalsIn(choice);
      check();
      if (rivals.length && !(await this.#mayReplace(rivals))) return;
      if (batch.overlaps(choice) || (!choosing && !batch.withoutFile().length)) return this.#start(await this.#take(batch), choice, check);
      if (choosing) throw new Error("These are not the files of this upload. Choose the same files or folder as before.");
      batch.header.handles = undefined;
      throw new Error("The files are not available. Connect their card or drive, and choose them again.");
    });
  }

  /** @param {import("./sources.js").Entry[]} rivals */
  async #mayReplace(rivals) {
    this.isAsking = true;
    this.changed();
    try {
      return await this.confirm(warningOf(rivals), rivals.length);
    } finally {
      this.isAsking = false;
    }
  }

  /** @type {(choosing: Choice | Promise<Choice>, job: (choice: Choice, owner: string, check: () => void) => Promise<void>) => Promise<void>} */
  #read(choosing, job) {
    this.#reading += 1;
    this.changed();
    return this.#inTurn(async (owner, check) => {
      const choice = await choosing;
      check();
      await job(choice, owner, check);
    }).finally(() => {
      this.#reading -= 1;
      this.changed();
    });
  }

  /**
   * Include a choice in a batch that this tab has taken, and queue its items.
   * @type {(batch: Batch, choice: Choice, check: () => void) => Promise<void>}
   */
  async #start(batch, choice, check) {
    // Running items must not finish with the files that they had before.
    const unfinished = batch.inState("waiting").filter(({ file }) => file);
    this.queue.remove(batch);
    const items = new Set([...unfinished, ...batch.include(choice)]);
    await this.#save(batch);
    if (batch.header.owner !== this.#owner) this.#release(batch);
    check();
    this.interrupted = this.interrupted.filter(({ header }) => header.id !== batch.header.id);
    if (!this.batches.includes(batch)) this.batches.push(batch);
    batch.gone = undefined;
    tabs.announce();
    this.target.prepare?.(batch).then(() => this.#save(batch));
    this.queue.add(batch, [...items].filter((item) => item.file || item.isFolder));
  }

  /**
   * Lock a batch, and return its present state.
   * @param {Batch} batch
   */
  async #take(batch) {
    if (batch.unlock) return batch;
    const unlock = await tabs.take(batch.header.id);
    if (!unlock) throw new Error(IN_OTHER_TAB);
    const saved = this.batches.includes(batch) ? undefined : await memory.load(batch.header.id).catch(() => undefined);
    const taken = saved ?? batch;
    if (!saved) taken.dirty = new Set(taken.items.values());
    return Object.assign(taken, { unlock });
  }

  /** Send the failed items again whose files are at hand. */
  retry() {
    for (const batch of this.batches) {
      const items = batch.inState("failed").filter((item) => item.file || item.isFolder);
      batch.gone = undefined;
      if (items.length) this.queue.add(batch, items);
    }
  }

  /** Remove the finished batches from the totals. */
  clearFinished() {
    this.batches = this.batches.filter((batch) => !batch.isFinished);
    this.changed();
  }

  /**
   * Give batches up. The files that have arrived stay on the server.
   * @param {Batch[]} batches
   */
  discard(batches) {
    return this.#inTurn(async (_, check) => {
      for (const batch of batches) {
        const taken = batch.isFinished ? batch : await this.#take(batch);
        check();
        this.queue.remove(taken);
        for (const item of taken.items.values()) this.target.discard(item);
        await this.#forget(taken);
        this.batches = this.batches.filter((each) => each !== batch);
        this.interrupted = this.interrupted.filter(({ header }) => header.id !== batch.header.id);
      }
    });
  }

  #saveSoon() {
    this.#saveTimer ??= setTimeout(() => {
      this.#saveTimer = undefined;
      for (const batch of this.batches) if (batch.dirty.size) this.#save(batch);
    }, SAVE_DELAY_MS);
  }

  /** @param {Batch} batch */
  async #save(batch) {
    if (!batch.unlock) return;
    this.isForgetful = await memory.save(batch).then(() => false, () => true);
  }

  /** @param {Batch} batch */
  async #forget(batch) {
    // Without its lock, the batch is not saved again.
    const { unlock } = batch;
    batch.unlock = undefined;
    await memory.forget(batch.header.id).catch(() => {});
    unlock?.();
    tabs.announce();
  }

  /** @param {Batch} batch */
  #release(batch) {
    batch.unlock?.();
    batch.unlock = undefined;
    tabs.announce();
  }
}
