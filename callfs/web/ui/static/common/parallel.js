// Keeps several requests in flight, so that work on many entries does not wait for one round trip after another.

/** Return how many requests one action may have in flight. */
export function maxInFlight() {
  const [page] = /** @type {PerformanceNavigationTiming[]} */ (performance.getEntriesByType("navigation"));
  // A browser has six HTTP/1.1 connections per host. One waits for changes, and one is left for browsing.
  return /^h[23]/.test(page?.nextHopProtocol ?? "") ? 16 : 4;
}

/**
 * @param {string} first
 * @param {string} second
 */
const areRelated = (first, second) => `${first}/`.startsWith(`${second}/`) || `${second}/`.startsWith(`${first}/`);

/**
 * Run a job for each item. It waits for the earlier ones that have the same path, an ancestor or a descendant.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => string[]} pathsOf
 * @param {(item: T, index: number) => Promise<unknown>} job It must handle its own errors.
 */
export async function inParallel(items, pathsOf, job, limit = maxInFlight()) {
  /** @type {Map<Promise<unknown>, string[]>} */
  const active = new Map();
  for (const [index, item] of items.entries()) {
    while (active.size >= limit) await Promise.race(active.keys());
    const paths = pathsOf(item);
    const earlier = [...active].filter(([, others]) => others.some((other) => paths.some((path) => areRelated(path, other))));
    /** @type {Promise<unknown>} */
    const done = Promise.all(earlier.map(([each]) => each))
      .then(() => job(item, index))
      .finally(() => active.delete(done));
    active.set(done, paths);
  }
  await Promise.all(active.keys());
}
