// Reads local files in blocks, to tell whether two files have the same content.

export const BLOCK_BYTES = 4 * 1024 * 1024;
const MAX_NATIVE_BYTES = 32 * 1024 * 1024;

/** A chosen file that the browser refuses to read. It does so once the file has changed. */
export class SourceChanged extends Error {
  constructor() {
    super("Changed, moved or unreadable on this device.");
  }
}

/** @param {Blob} blob */
export async function read(blob) {
  try {
    return await blob.arrayBuffer();
  } catch {
    throw new SourceChanged();
  }
}

/**
 * Return a 64-bit checksum of one block of a file. It is fast, and detects accidents but not forgeries.
 * @param {Blob} file
 * @param {number} index
 */
export async function blockSum(file, index) {
  const buffer = await read(file.slice(index * BLOCK_BYTES, (index + 1) * BLOCK_BYTES));
  const words = new Int32Array(buffer, 0, buffer.byteLength >> 2);
  let first = buffer.byteLength;
  let second = 1;
  for (const values of [words, new Int32Array(new Uint8Array(buffer, words.byteLength))]) {
    for (let position = 0; position < values.length; position++) {
      first = Math.imul(first ^ values[position], 0x9e3779b1);
      first ^= first >>> 15;
      second = Math.imul(second + values[position], 0x85ebca77);
      second ^= second >>> 13;
    }
  }
  return `${(first >>> 0).toString(36)}.${(second >>> 0).toString(36)}`;
}

/**
 * Return whether the leading blocks of a file have these checksums.
 * @type {(file: Blob, sums: string[], signal?: AbortSignal) => Promise<boolean>}
 */
export async function matchesSums(file, sums, signal) {
  for (const [index, sum] of sums.entries()) {
    signal?.throwIfAborted();
    if ((await blockSum(file, index)) !== sum) return false;
  }
  return true;
}

/** @type {number[]} */
const PRIMES = [];
for (let number = 2; PRIMES.length < 64; number++) if (PRIMES.every((prime) => number % prime)) PRIMES.push(number);
/** @type {(root: number) => number} */
const fractionBits = (root) => (root % 1) * 2 ** 32;
const ROUND_CONSTANTS = Int32Array.from(PRIMES, (prime) => fractionBits(Math.cbrt(prime)));
/** @type {(word: number, bits: number) => number} */
const rotate = (word, bits) => (word >>> bits) | (word << (32 - bits));

/**
 * Add whole 64-byte blocks to the state of SHA-256 (FIPS 180-4, section 6.2.2).
 * @param {Int32Array} state
 * @param {DataView} data
 */
function compress(state, data) {
  const schedule = new Int32Array(64);
  for (let offset = 0; offset < data.byteLength; offset += 64) {
    for (let t = 0; t < 16; t++) schedule[t] = data.getInt32(offset + 4 * t);
    for (let t = 16; t < 64; t++) {
      const x = schedule[t - 15];
      const y = schedule[t - 2];
      schedule[t] = schedule[t - 16] + (rotate(x, 7) ^ rotate(x, 18) ^ (x >>> 3)) + schedule[t - 7] + (rotate(y, 17) ^ rotate(y, 19) ^ (y >>> 10));
    }
    let [a, b, c, d, e, f, g, h] = state;
    for (let t = 0; t < 64; t++) {
      const sum = (h + (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) + ((e & f) ^ (~e & g)) + ROUND_CONSTANTS[t] + schedule[t]) | 0;
      const mixed = (rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) + ((a & b) ^ (a & c) ^ (b & c));
      h = g;
      g = f;
      f = e;
      e = (d + sum) | 0;
      d = c;
      c = b;
      b = a;
      a = (sum + mixed) | 0;
    }
    const words = [a, b, c, d, e, f, g, h];
    for (let index = 0; index < 8; index++) state[index] += words[index];
  }
}

/**
 * Compute SHA-256 block by block. `crypto.subtle` needs the whole file in memory, and plain HTTP lacks it.
 * @param {Blob} blob
 * @param {AbortSignal} [signal]
 */
async function streamedSha256(blob, signal) {
  const state = Int32Array.from(PRIMES.slice(0, 8), (prime) => fractionBits(Math.sqrt(prime)));
  const whole = blob.size - (blob.size % 64);
  for (let start = 0; start < whole; start += BLOCK_BYTES) {
    signal?.throwIfAborted();
    compress(state, new DataView(await read(blob.slice(start, Math.min(start + BLOCK_BYTES, whole)))));
  }
  const rest = new Uint8Array(await read(blob.slice(whole)));
  const padded = new Uint8Array(rest.length < 56 ? 64 : 128);
  padded.set([...rest, 0x80]);
  const tail = new DataView(padded.buffer);
  tail.setBigUint64(padded.length - 8, 8n * BigInt(blob.size));
  compress(state, tail);
  const digest = new DataView(new ArrayBuffer(32));
  for (const [index, word] of state.entries()) digest.setInt32(4 * index, word);
  return digest.buffer;
}

/**
 * Return the SHA-256 of a file in Base64.
 * @param {Blob} blob
 * @param {AbortSignal} [signal]
 */
export async function sha256(blob, signal) {
  const isNative = crypto.subtle && blob.size <= MAX_NATIVE_BYTES;
  const digest = await (isNative ? crypto.subtle.digest("SHA-256", await read(blob)) : streamedSha256(blob, signal));
  return btoa(String.fromCharCode(...new Uint8Array(digest)));
}
