// The picture that stands for an entry.

import { urlOf } from "../common/api.js";
import { html, useLayoutEffect, useRef, useState } from "../common/preact.js";
import { FileIcon } from "./file-icon.js";
import { kindOf, may } from "./kinds.js";

const MAX_LOADING_IMAGES = 8;

// Images take turns, so that one that is scrolled past is never requested. Canceling its request instead would reset
// an HTTP/2 stream, and servers and proxies treat many resets as an attack.
const waitingImages = new Map();
const loadingImages = new Set();

function loadImages() {
  for (const [image, src] of waitingImages) {
    if (loadingImages.size >= MAX_LOADING_IMAGES) return;
    waitingImages.delete(image);
    loadingImages.add(image);
    image.onload = image.onerror = () => loadingImages.delete(image) && loadImages();
    image.src = src;
  }
}

/** The thumbnail of an image, or the icon for any other entry and for an image that has none. */
export function Thumbnail({ entry }) {
  const [failed, setFailed] = useState();
  const image = useRef();
  // The entity tag makes the URL change with the content.
  const src = kindOf(entry) === "image" && may("read", entry) && urlOf(entry.path, { thumbnail: 320, etag: entry.etag }).href;
  useLayoutEffect(() => {
    const element = image.current;
    if (!element) return;
    waitingImages.set(element, src);
    loadImages();
    return () => waitingImages.delete(element);
  }, [src]);
  const picture = src && src !== failed && html`<img key=${src} ref=${image} alt="" onError=${() => setFailed(src)} />`;
  return html`<span class="thumbnail">${picture || html`<${FileIcon} entry=${entry} />`}</span>`;
}
