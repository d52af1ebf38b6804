// The viewer of a shared directory. The URL's fragment names the open file, so that Back closes the viewer.

import { keepShort } from "./common/short-names.js";
import { screenRendition } from "./files/pictures.js";
import { watchMedia } from "./files/preview-gaps.js";

const viewer = document.getElementById("viewer");
const stage = document.getElementById("stage");
const part = (name) => document.getElementById(`viewer-${name}`);
const links = [...document.querySelectorAll("a[data-kind]")];
const isCounted = "counted" in viewer.dataset; // every transfer is a use of the link
const MIN_SWIPE_PIXELS = 50;
const PLAYER_CONTROLS_PIXELS = 80;
let position = -1;

const fragmentOf = (link) => `#${link.pathname.split("/").pop()}`;

/** Return the URLs to try for a file, the best one first. */
const sourcesOf = (link) =>
  link.dataset.view.split(" ").map((query) => link.pathname + query.replace(/thumbnail=\d+/, `thumbnail=${screenRendition()}`));

/** Show the file that the URL names, or close the viewer. */
function render() {
  const previous = links[position];
  position = links.findIndex((link) => fragmentOf(link) === location.hash);
  // A player that is only detached continues to download.
  for (const player of stage.querySelectorAll("video, audio")) {
    player.removeAttribute("src");
    player.load();
  }
  const link = links[position];
  if (!link) {
    stage.replaceChildren();
    viewer.close();
    previous?.focus();
    return;
  }
  const name = link.querySelector("bdi").textContent;
  part("name").firstChild.textContent = name;
  keepShort(part("name").firstChild);
  part("position").textContent = `${position + 1} of ${links.length}`;
  part("download").href = part("instead").href = `${link.pathname}?download=true`;
  part("previous").ariaDisabled = position === 0;
  part("next").ariaDisabled = position === links.length - 1;
  const hadFocus = [stage, part("notice")].some((each) => each.contains(document.activeElement));
  showGap("");
  stage.replaceChildren(mediaOf(link, name));
  if (!viewer.open) viewer.showModal();
  if (hadFocus) part("close").focus();
  const next = links[position + 1];
  if (!isCounted && next?.dataset.view.startsWith("?thumbnail")) new Image().src = sourcesOf(next)[0];
}

function showGap(text, isRefused = false) {
  part("notice").hidden = !text;
  part("instead").style.display = isRefused ? "none" : "";
  part("notice").querySelector("p").textContent = text;
}

function mediaOf(link, name) {
  const isImage = link.dataset.kind === "image";
  const media = document.createElement(isImage ? "img" : link.dataset.kind);
  const properties = isImage ? { alt: name, draggable: false } : { controls: true, autoplay: true, playsInline: true };
  const sources = sourcesOf(link);
  Object.assign(media, properties, { src: sources.shift() });
  watchMedia(media, { fallbacks: sources, format: link.dataset.format }, showGap);
  return media;
}

function step(offset) {
  const link = links[position + offset];
  if (!link) return;
  history.replaceState(history.state, "", fragmentOf(link));
  render();
}

function close() {
  if (history.state?.isViewer) return history.back();
  history.replaceState(null, "", location.pathname + location.search);
  render();
}

for (const link of links) {
  link.addEventListener("click", (event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
    event.preventDefault();
    history.pushState({ isViewer: true }, "", fragmentOf(link));
    render();
  });
}
part("previous").addEventListener("click", () => step(-1));
part("next").addEventListener("click", () => step(1));
part("close").addEventListener("click", () => viewer.close());
viewer.addEventListener("close", () => position >= 0 && !viewer.open && close());
addEventListener("popstate", render);
addEventListener("keydown", (event) => {
  const offset = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  // A player that has the focus uses these keys for seeking.
  if (viewer.open && offset && !event.altKey && !(event.target instanceof HTMLMediaElement)) step(offset);
});

let swipeStart = null;
stage.addEventListener("touchstart", ({ touches, target }) => {
  const isOnControls =
    target instanceof HTMLMediaElement &&
    touches[0].clientY > target.getBoundingClientRect().bottom - PLAYER_CONTROLS_PIXELS;
  swipeStart = touches.length === 1 && visualViewport.scale < 1.05 && !isOnControls ? touches[0] : null;
}, { passive: true });
stage.addEventListener("touchend", ({ changedTouches: [end] }) => {
  if (!swipeStart) return;
  const [across, down] = [end.clientX - swipeStart.clientX, end.clientY - swipeStart.clientY];
  if (Math.abs(across) > Math.max(MIN_SWIPE_PIXELS, Math.abs(down))) step(across < 0 ? 1 : -1);
});

render();
