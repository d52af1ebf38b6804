// Loads the pictures of tiles, and chooses renditions. The pages of links use this too, so it imports little.

import { Patience, requestedDelay, sleep } from "../common/busy.js";

const RENDITIONS = [1600, 2560, 4096];
export const LARGEST_RENDITION = RENDITIONS.at(-1);

const MAX_LOADING_IMAGES = 8;
const MAX_LOADING_VIDEOS = 2;
// The browser cancels up to three requests to take one frame from a video.
const MIN_POSTER_MS = 700;
const MAX_POSTER_MS = 20_000;
const MAX_FRAME_MS = 3000;
const FRAME_POLL_MS = 50;
const MAX_POSTERS = 2000;
const POSTER_PIXELS = 320;
const FIRST_RETRY_MS = 1000;
const MAX_RETRY_MS = 30_000;
// 0 stands for no response. Proxies answer with 502 and 504.
const BUSY = [0, 429, 502, 503, 504];
const NO_THUMBNAIL = 415;

/** Return the smallest rendition with which a photo about fills the window. */
export function screenRendition() {
  const [shorter, longer] = [innerWidth, innerHeight].sort((a, b) => a - b);
  const pixels = Math.min(longer, 1.5 * shorter) * devicePixelRatio;
  return RENDITIONS.find((size) => size >= 0.9 * pixels) ?? LARGEST_RENDITION;
}

/**
 * Return a function that runs jobs in turn, and skips those whose signal is aborted before their turn.
 * A tile that is scrolled past is thus never requested. Canceling its request instead would reset an HTTP/2 stream,
 * and servers and proxies treat many resets as an attack.
 */
function queue(limit) {
  const waiting = [];
  let running = 0;
  return async (signal, job) => {
    if (running < limit) running++;
    else await new Promise((resolve) => waiting.push(resolve));
    try {
      return signal?.aborted ? undefined : await job();
    } finally {
      if (waiting.length) waiting.shift()();
      else running--;
    }
  };
}
const imageTurn = queue(MAX_LOADING_IMAGES);
const videoTurn = queue(MAX_LOADING_VIDEOS);

/** Resolve to true at an event of an image or a video, or to false at an error. */
const succeeds = (element, name) =>
  new Promise((resolve) => {
    element[`on${name}`] = () => resolve(true);
    element.onerror = () => resolve(false);
  });

/**
 * Call `load(url)` until it returns a true value, as long as the server is unreachable, or for a while if it refuses.
 * Return `{result}`, or the `{status}` of a URL that cannot be loaded, or `{}` once the signal is aborted.
 * `headers` authenticate the request for the status, because the session cookie does not apply to scripts.
 */
async function persist(turn, url, { signal, headers }, load) {
  async function attempt() {
    const result = await load(url);
    // An element does not reveal why it failed. A HEAD request is never a use of a link.
    if (result) return { result };
    const response = await fetch(url, { method: "HEAD", headers }).catch(() => null);
    return response ? { status: response.status, delay: requestedDelay((name) => response.headers.get(name)) } : { status: 0 };
  }
  const patience = new Patience();
  for (let pause = FIRST_RETRY_MS, successes = 0; ; pause = Math.min(2 * pause, MAX_RETRY_MS)) {
    const outcome = (await turn(signal, attempt)) ?? {};
    // After a success, the server was busy a moment ago, or the browser cannot decode the content.
    if (!BUSY.includes(outcome.status) && !(outcome.status === 200 && ++successes < 3)) return outcome;
    const backoff = pause * (0.5 + Math.random());
    const delay = outcome.status === 503 && outcome.delay ? patience.delay(Math.max(outcome.delay, backoff)) : backoff;
    if (delay === undefined) return outcome;
    await sleep(delay);
  }
}

/** Load a thumbnail into an image, or `original` if the file has none. Either may be absent. Return whether one loaded. */
export async function loadTile(image, { thumbnail, original }, options = {}) {
  const load = (url) => persist(imageTurn, url, options, (src) => succeeds(Object.assign(image, { src }), "load"));
  const { result, status } = thumbnail ? await load(thumbnail) : { status: NO_THUMBNAIL };
  return Boolean(result || (status === NO_THUMBNAIL && original && (await load(original)).result));
}

/**
 * Draw the middle of a video's current frame on an empty canvas. Return whether there was a frame.
 * On a busy machine, a browser reports a seek before it has the frame, and draws nothing until then.
 */
async function drawFrame(video, canvas) {
  const context = canvas.getContext("2d", { willReadFrequently: true });
  const scale = POSTER_PIXELS / Math.min(video.videoWidth, video.videoHeight);
  const [width, height] = [video.videoWidth * scale, video.videoHeight * scale];
  for (let waited = 0; waited < MAX_FRAME_MS; waited += FRAME_POLL_MS) {
    context.drawImage(video, (POSTER_PIXELS - width) / 2, (POSTER_PIXELS - height) / 2, width, height);
    if (context.getImageData(0, 0, POSTER_PIXELS, POSTER_PIXELS).data.some(Boolean)) return true;
    await sleep(FRAME_POLL_MS);
  }
  return false;
}

/** Return the middle of an early frame as a JPEG blob. The browser requests only the ranges that it needs. */
async function captureFrame(src) {
  const video = Object.assign(document.createElement("video"), { muted: true, playsInline: true, preload: "metadata", src });
  const pause = sleep(MIN_POSTER_MS);
  // Many videos start with a black frame.
  video.onloadedmetadata = () => (video.currentTime = Math.min(1, video.duration / 10));
  try {
    if (!(await Promise.race([succeeds(video, "seeked"), sleep(MAX_POSTER_MS)])) || !video.videoWidth) return null;
    const canvas = Object.assign(document.createElement("canvas"), { width: POSTER_PIXELS, height: POSTER_PIXELS });
    if (!(await drawFrame(video, canvas))) return null;
    return await new Promise((resolve) => canvas.toBlob(resolve, "image/jpeg"));
  } finally {
    // A player that is only dropped continues to download.
    video.removeAttribute("src");
    video.load();
    await pause;
  }
}

/** The frame of each video's URL, or null if the browser cannot decode it. The oldest comes first. */
const posters = new Map();

/** Draw a frame of a video on a canvas. Return whether there is one. */
export async function loadPoster(canvas, url, options) {
  if (!posters.has(url)) {
    // Browsers load no media in a hidden tab.
    if (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    const { result, status } = await persist(videoTurn, url, options, () => posters.get(url) ?? captureFrame(url));
    if (result || status === 200) posters.set(url, result ?? null);
    if (posters.size > MAX_POSTERS) posters.delete(posters.keys().next().value);
  }
  if (!posters.get(url)) return false;
  const frame = await createImageBitmap(posters.get(url));
  Object.assign(canvas, { width: frame.width, height: frame.height }).getContext("2d").drawImage(frame, 0, 0);
  frame.close();
  return true;
}
