// Finds out what a preview leaves out. The pages of links use this too, so it imports nothing.
//
// Each finding is a sentence for the user, or "" if the browser shows the whole file.

export const CANNOT_SHOW = "This picture cannot be shown. Its format may be unsupported, or it may be damaged or unavailable.";
const CANNOT_PLAY = "This browser cannot play the file. Its format may be unsupported, or it may be damaged or unavailable.";
const CUT_OFF = "Playback stopped, because the rest of the file could not be loaded.";
// A browser skips a track that it cannot decode, so such a file looks like one without the track.
const NO_PICTURE = "This browser finds no picture that it can show in this video.";
const NO_SOUND = "This browser finds no sound that it can play in this video.";
const INCOMPLETE = "This picture seems to be damaged, so a part of it may be missing.";
const FIRST_PAGE = "If this file has several pages, this is only the first.";
const STAND_IN = "This browser cannot show the original, so this is a still preview.";
const UNREACHABLE = "Cannot reach the server.";

// Chromium reports its decoded audio with a delay.
const SOUND_SECONDS = 0.5;

/**
 * Return whether a video is known to play without sound. Safari, Firefox and Chromium each have their own property.
 * @param {HTMLVideoElement & {audioTracks?: {length: number}, mozHasAudio?: boolean, webkitAudioDecodedByteCount?: number}} video
 */
function isSilent({ audioTracks, mozHasAudio, webkitAudioDecodedByteCount, played }) {
  if (!played.length || played.end(0) - played.start(0) < SOUND_SECONDS) return false;
  return audioTracks ? audioTracks.length === 0 : mozHasAudio === false || webkitAudioDecodedByteCount === 0;
}

/** @param {HTMLMediaElement} player */
function playerGap(player) {
  if (player.error) return player.error.code === MediaError.MEDIA_ERR_NETWORK ? CUT_OFF : CANNOT_PLAY;
  if (!(player instanceof HTMLVideoElement) || player.readyState < player.HAVE_METADATA) return "";
  if (!player.videoWidth) return NO_PICTURE;
  return isSilent(player) ? NO_SOUND : "";
}

/**
 * Call `report` with the finding for a video or audio element, now and whenever it changes.
 * @param {HTMLMediaElement} player
 * @param {(gap: string) => void} report
 */
export function watchPlayer(player, report) {
  let reported = "";
  function check() {
    const gap = playerGap(player);
    if (gap !== reported) report(gap);
    reported = gap;
  }
  for (const name of ["error", "loadedmetadata", "resize", "timeupdate"]) player.addEventListener(name, check);
  check();
}

/**
 * Return the finding for an image element that has loaded a file or its thumbnail.
 * @param {HTMLImageElement} image
 * @param {{format?: string, isFallback?: boolean}} file `format` is "paged" for TIFF, and "vector" for SVG.
 *   `isFallback` says that the element has failed to load a better source.
 */
export async function pictureGap(image, { format, isFallback }) {
  if (format === "paged") return FIRST_PAGE;
  if (new URL(image.src).searchParams.has("thumbnail")) return isFallback ? STAND_IN : "";
  if (format === "vector") return "";
  try {
    // An element shows the start of a truncated picture without an error, but Chromium makes no bitmap of it.
    (await createImageBitmap(image, 0, 0, 1, 1)).close();
    return "";
  } catch {
    return INCOMPLETE;
  }
}

/**
 * Return why the server refuses a file of a link, in the words of its error page, or "" if it does not.
 * An element does not reveal why it has failed. The file's page has the same checks, and is not a use of the link.
 * @param {string} source
 */
async function refusalOf(source) {
  try {
    const response = await fetch(`${new URL(source).pathname}?preview=true`, { headers: { Accept: "text/html" }, cache: "no-store" });
    if (response.ok) return "";
    // An error in JSON can contain the file's name, which must not be read as markup.
    const markup = response.headers.get("Content-Type")?.startsWith("text/html") ? await response.text() : "";
    const page = new DOMParser().parseFromString(markup, "text/html");
    const advice = page.querySelector("h1 + .quiet");
    if (advice) return `${page.title}. ${advice.textContent}`;
    return `The server returned status ${response.status}. Try again later.`;
  } catch {
    return UNREACHABLE;
  }
}

/**
 * Call `report` with the finding for a picture or player on the page of a link. Remove an element that shows nothing.
 * @param {HTMLImageElement | HTMLMediaElement} media
 * @param {{fallbacks: string[], format?: string}} file the further URLs to try for a picture, and its format
 * @param {(gap: string, isRefused?: boolean) => void} report `isRefused` says that a download would fail too.
 */
export function watchMedia(media, { fallbacks, format }, report) {
  /** @type {(gap: string, showsNothing: boolean) => Promise<void>} */
  async function fail(gap, showsNothing) {
    if (showsNothing) media.style.visibility = "hidden";
    const refusal = await refusalOf(media.src);
    if (!media.isConnected) return;
    if (showsNothing) media.remove();
    report(refusal || gap, Boolean(refusal));
  }
  if (media instanceof HTMLMediaElement) {
    watchPlayer(media, (gap) => {
      if (!media.isConnected) return;
      if (media.error) fail(gap, !media.played.length);
      else report(gap);
    });
    return;
  }
  const image = media;
  let isFallback = false;
  async function onLoad() {
    const gap = await pictureGap(image, { format, isFallback });
    if (image.isConnected) report(gap);
  }
  function onError() {
    if (!image.isConnected) return;
    const next = fallbacks.shift();
    isFallback = true;
    if (next) image.src = next;
    else fail(CANNOT_SHOW, true);
  }
  image.addEventListener("load", onLoad);
  image.addEventListener("error", onError);
  // The page's own image may have finished before this script ran.
  if (image.complete && image.currentSrc) (image.naturalWidth ? onLoad : onError)();
}
