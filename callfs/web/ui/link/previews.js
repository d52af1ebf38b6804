// Completes a link's page: the posters of videos, the images that have failed to load, the names that do not fit, and
// the notice of a file that is not shown whole.

import { keepShort } from "./common/short-names.js";
import { loadPoster, loadTile } from "./files/pictures.js";
import { watchMedia } from "./files/preview-gaps.js";

const NEAR = "400px";

/** Call `recover` once if an image fails, or has failed before this script ran. */
function onFailure(image, recover) {
  if (image.complete && image.currentSrc && !image.naturalWidth) recover();
  else image.addEventListener("error", recover, { once: true });
}

// A tile without a picture shows the icon behind it.
for (const image of document.querySelectorAll(".grid img")) {
  const markLoaded = () => image.classList.add("loaded");
  if (image.naturalWidth) markLoaded();
  else image.addEventListener("load", markLoaded);
  onFailure(image, async () => {
    // A hidden image would never load lazily.
    Object.assign(image, { hidden: true, loading: "eager" });
    if (await loadTile(image, { thumbnail: image.src, original: image.dataset.original })) image.hidden = false;
    else image.remove();
  });
}

for (const name of document.querySelectorAll(":is(.grid, .folders) .short")) keepShort(name);

const notice = document.getElementById("notice");
for (const media of document.querySelectorAll(".media:not(.document)")) {
  const { fallback, format } = media.dataset;
  watchMedia(media, { fallbacks: fallback ? [fallback] : [], format }, (text) => (notice.textContent = text));
}

for (const image of document.querySelectorAll("img.document")) {
  onFailure(image, () => {
    image.remove();
    notice.textContent = notice.dataset.otherwise;
  });
}

const loading = new Map();
async function onApproach({ target: picture, isIntersecting }) {
  loading.get(picture)?.abort();
  if (!isIntersecting) return;
  const { signal } = loading.set(picture, new AbortController()).get(picture);
  const canvas = document.createElement("canvas");
  if (!(await loadPoster(canvas, picture.dataset.video, { signal })) || signal.aborted) return;
  observer.unobserve(picture);
  picture.prepend(canvas);
}
const observer = new IntersectionObserver((changes) => changes.forEach(onApproach), { rootMargin: NEAR });
for (const picture of document.querySelectorAll("[data-video]")) observer.observe(picture);
