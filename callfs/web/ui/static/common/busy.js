// Decides how long to wait for an overloaded server. The pages of links use this too, so it imports nothing.

const PATIENCE_MS = 60_000;
const MIN_DELAY_MS = 500;
const DEFAULT_DELAY_MS = 3000;
// A timer fires at once if its delay is absurdly long.
const MAX_DELAY_MS = 300_000;
// The clients of a busy server must not all return at once.
const MAX_JITTER = 0.5;

export const BUSY_MESSAGE = "The server is busy. Try again later.";

/**
 * Return the milliseconds that a response asks to wait, or undefined. `Retry-After` has seconds or a date.
 * @param {(name: string) => string | null} header
 */
export function requestedDelay(header) {
  const text = header("Retry-After");
  if (!text) return undefined;
  const untilDate = () => Date.parse(text) - (Date.parse(header("Date") ?? "") || Date.now());
  const delay = Number.isNaN(Number(text)) ? untilDate() : 1000 * Number(text);
  return Number.isNaN(delay) ? undefined : Math.min(Math.max(delay, MIN_DELAY_MS), MAX_DELAY_MS);
}

/** The time that is left for retries. It starts with the first refusal. */
export class Patience {
  /** @type {number | undefined} */
  #deadline;

  /** Return the milliseconds to wait after a refusal, or undefined if it is time to give up. */
  delay(requested = DEFAULT_DELAY_MS) {
    const now = performance.now();
    this.#deadline ??= now + PATIENCE_MS;
    const left = this.#deadline - now;
    return requested > left ? undefined : Math.min(requested * (1 + MAX_JITTER * Math.random()), left);
  }

  /** Start over, because the server has accepted something. */
  reset() {
    this.#deadline = undefined;
  }
}

/**
 * Wait for a time, or until a signal is aborted.
 * @param {number} milliseconds
 * @param {AbortSignal} [signal]
 */
export function sleep(milliseconds, signal) {
  return new Promise((resolve) => {
    setTimeout(resolve, signal?.aborted ? 0 : milliseconds);
    signal?.addEventListener("abort", resolve, { once: true });
  });
}
