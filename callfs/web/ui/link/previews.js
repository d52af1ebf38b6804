// Completes the pictures of a link's page: the posters of videos, and the images that have failed to load.

import { loadPoster, loadTile } from "./files/pictures.js";

const NEAR = "400px";

/** Call `recover` once if an image fails, or has failed before this script ran. */
function onFailure(image, recover) {
  if (image.complete && image.currentSrc && !image.naturalWidth) recover();
  else image.addEventListener("error", recover, { once: true });
}

// A tile without a picture shows the icon behind it.
for (const image of document.querySelectorAll(".grid img")) {
  onFailure(image, async () => {
    // A hidden image would never load lazily.
    Object.assign(image, { hidden: true, loading: "eager" });
    if (await loadTile(image, { thumbnail: image.src, original: image.dataset.original })) image.hidden = false;
    else image.remove();
  });
}

for (const image of document.querySelectorAll("img.media[data-original]")) {
  onFailure(image, () => (image.src = image.dataset.original));
}

for (const image of document.querySelectorAll("img.document")) onFailure(image, () => image.remove());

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
