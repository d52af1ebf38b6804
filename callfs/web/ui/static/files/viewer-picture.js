// A picture in the viewer.

import { urlOf } from "../common/api.js";
import { html, useState } from "../common/preact.js";
import { isSafariOnly, isVector, isWebImage, kindOf, mayBeAnimated, mayHavePages } from "./kinds.js";
import { LARGEST_RENDITION, screenRendition } from "./pictures.js";
import { CANNOT_SHOW, pictureGap } from "./preview-gaps.js";
import { Notice } from "./viewer-notice.js";
import { useRetry } from "./viewer-retry.js";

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

/** Show a picture, and say so if the browser cannot show all of it. */
export function Picture({ entry, isFullSize, onLoaded }) {
  const [failed, setFailed] = useState([]);
  const [loaded, setLoaded] = useState();
  const [gap, setGap] = useState();
  const src = [...sourcesOf(entry, isFullSize), loaded].find((each) => each && !failed.includes(each));
  const { retry, isWaiting, refusal } = useRetry(src);
  if (!src || refusal) return html`<${Notice} entry=${entry} text=${refusal ?? CANNOT_SHOW} />`;
  async function onLoad({ target: image }) {
    setLoaded(src);
    onLoaded();
    if (isFullSize) image.scrollIntoView({ block: "center", inline: "center" });
    const format = isVector(entry) ? "vector" : mayHavePages(entry) ? "paged" : undefined;
    setGap({ src, text: await pictureGap(image, { format, isFallback: failed.length > 0 }) });
  }
  return html`
    ${!isWaiting && html`<img src=${src} alt=${entry.name} draggable=${false} onLoad=${onLoad} onError=${() => retry() || setFailed([...failed, src])} />`}
    ${src !== loaded && html`<span class="spinner" role="progressbar" aria-label="Loading" />`}
    <${Notice} entry=${entry} text=${gap?.src === src && gap.text} />
  `;
}
