// A picture in the viewer.

import { urlOf } from "../common/api.js";
import { html, useState } from "../common/preact.js";
import { isSafariOnly, isVector, isWebImage, kindOf, mayBeAnimated } from "./kinds.js";
import { LARGEST_RENDITION, screenRendition } from "./pictures.js";

// A rendition of a smaller file would save little.
const MAX_SMALL_BYTES = 300_000;
const MAX_PRELOAD_BYTES = 8 << 20;

/** Return the URLs to try for a picture, the best one first. */
function sourcesOf(entry, isFullSize) {
  const original = urlOf(entry.path, { etag: entry.etag }).href;
  const rendition = urlOf(entry.path, { thumbnail: isFullSize ? LARGEST_RENDITION : screenRendition(), etag: entry.etag }).href;
  if (isVector(entry)) return [original];
  const prefersOriginal = isFullSize || (!isSafariOnly(entry) && entry.size <= MAX_SMALL_BYTES) || (isWebImage(entry) && mayBeAnimated(entry));
  return prefersOriginal ? [original, rendition] : [rendition, original];
}

// The browser keeps the image decoded while it is referenced.
let preloaded;

/** Load an entry ahead of time if it is a picture. */
export function preload(entry) {
  if (!entry || kindOf(entry) !== "image") return;
  const [src] = sourcesOf(entry, false);
  const isCheap = new URL(src).searchParams.has("thumbnail") || entry.size <= MAX_PRELOAD_BYTES;
  if (isCheap && preloaded?.src !== src) preloaded = Object.assign(new Image(), { src });
}

/** Show a picture, or `fallback` if the browser can show neither a rendition nor the original. */
export function Picture({ entry, isFullSize, onLoaded, fallback }) {
  const [failed, setFailed] = useState([]);
  const [loaded, setLoaded] = useState();
  const src = [...sourcesOf(entry, isFullSize), loaded].find((each) => each && !failed.includes(each));
  if (!src) return fallback;
  function onLoad({ target: image }) {
    setLoaded(src);
    onLoaded();
    if (isFullSize) image.scrollIntoView({ block: "center", inline: "center" });
  }
  return html`
    <img src=${src} alt=${entry.name} draggable=${false} onLoad=${onLoad} onError=${() => setFailed([...failed, src])} />
    ${src !== loaded && html`<span class="spinner" role="progressbar" aria-label="Loading" />`}
  `;
}
