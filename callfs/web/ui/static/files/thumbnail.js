// The picture that stands for an entry.

import { authorization, urlOf } from "../common/api.js";
import { useLoad } from "../common/hooks.js";
import { html, useRef } from "../common/preact.js";
import { FileIcon } from "./file-icon.js";
import { hasThumbnail, isVector, isWebImage, kindOf, may } from "./kinds.js";
import { loadPoster, loadTile } from "./pictures.js";

// The largest original that stands in for a missing thumbnail.
const MAX_ORIGINAL_BYTES = 8 << 20;

function load(element, entry, signal) {
  // The entity tag makes the URL change with the content.
  const hrefWith = (query) => urlOf(entry.path, { ...query, etag: entry.etag }).href;
  const options = { signal, headers: authorization() };
  if (kindOf(entry) === "video") return loadPoster(element, hrefWith(), options);
  const thumbnail = !isVector(entry) && hrefWith({ thumbnail: "square" });
  const original = isWebImage(entry) && entry.size <= MAX_ORIGINAL_BYTES && hrefWith();
  return loadTile(element, { thumbnail, original }, options);
}

/** The thumbnail of an image or PDF, or a frame of a video. Any other entry, and one without a picture, has its icon. */
export function Thumbnail({ entry }) {
  const element = useRef();
  const kind = kindOf(entry);
  const key = hasThumbnail(entry) && may("read", entry) && `${kind} ${entry.etag} ${entry.path}`;
  const { data: isLoaded } = useLoad((signal) => key && load(element.current, entry, signal), [key]);
  const shared = { key, ref: element, hidden: !isLoaded };
  const picture = key && isLoaded !== false && (kind !== "video" ? html`<img alt="" draggable=${false} ...${shared} />` : html`<canvas ...${shared} />`);
  return html`
    <span class="thumbnail">
      ${picture}
      ${isLoaded && kind === "video" && html`<span class="play-badge" />`}
      ${!isLoaded && html`<${FileIcon} entry=${entry} />`}
    </span>
  `;
}
