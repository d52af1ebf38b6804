// Gives each batch to one tab at a time, and tells the other tabs when that changes.
//
// Pages without HTTPS lack Web Locks. There, a batch is taken if another tab says so. A frozen tab does not answer,
// and two tabs may then send the same files, which gives no second copies.

import { sleep } from "../common/busy.js";

const ANSWER_MS = 400;
const POLL_MS = 3000;
const LOCK_WAIT_MS = 1000;

const channel = new BroadcastChannel("callfs-uploads");
/** @type {Set<string>} */
const held = new Set();
/** @type {(id: string) => string} */
const lockName = (id) => `callfs-upload ${id}`;

channel.addEventListener("message", ({ data }) => held.has(data.asks) && channel.postMessage({ holds: data.asks }));

/** @param {() => void} listener It is called when another tab has taken or released a batch. */
export function onChange(listener) {
  channel.addEventListener("message", ({ data }) => data.hasChanged && listener());
}

export const announce = () => channel.postMessage({ hasChanged: true });

/**
 * Return whether another tab has a batch.
 * @param {string} id
 * @returns {Promise<boolean>}
 */
export async function isTaken(id) {
  if (navigator.locks) {
    const { held: locks = [] } = await navigator.locks.query();
    return locks.some(({ name, mode }) => name === lockName(id) && mode === "exclusive");
  }
  const signal = AbortSignal.timeout(ANSWER_MS);
  return new Promise((resolve) => {
    channel.addEventListener("message", ({ data }) => data.holds === id && resolve(true), { signal });
    signal.onabort = () => resolve(false);
    channel.postMessage({ asks: id });
  });
}

/**
 * Wait until no tab has a batch, for example because its tab was closed or has crashed.
 * @param {string} id
 */
export async function untilFree(id) {
  if (navigator.locks) await navigator.locks.request(lockName(id), { mode: "shared" }, () => {});
  else while (await isTaken(id)) await sleep(POLL_MS);
}

/**
 * Take a batch. Return the function that releases it, or undefined if another tab has it.
 * @param {string} id
 * @param {boolean} [isNew] Whether no other tab can know it yet.
 * @returns {Promise<(() => void) | undefined>}
 */
export async function take(id, isNew = false) {
  if (navigator.locks) {
    return new Promise((resolve) => {
      const hold = () => new Promise((release) => resolve(() => release(undefined)));
      navigator.locks.request(lockName(id), { signal: AbortSignal.timeout(LOCK_WAIT_MS) }, hold).catch(() => resolve(undefined));
    });
  }
  if (!isNew && (await isTaken(id))) return undefined;
  held.add(id);
  return () => void held.delete(id);
}
