// The viewer. The file is part of the URL, so Back closes it.

import { urlOf } from "../common/api.js";
import { Modal } from "../common/dialogs.js";
import { numberText, sizeText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { Icon } from "../common/icons.js";
import { Name } from "../common/name.js";
import { nameOf } from "../common/paths.js";
import { html, useLayoutEffect, useRef, useState } from "../common/preact.js";
import { hrefOf, navigate, route } from "../common/router.js";
import { DialogToasts } from "../common/toasts.js";
import { Loaded, Problem, Tool, useJob } from "../common/widgets.js";
import { share } from "../sharing/share.js";
import { edit } from "./editor.js";
import { isFolder, isMarkdown, kindOf, may } from "./kinds.js";
import { remove } from "./operations.js";
import { watchPlayer } from "./preview-gaps.js";
import { stat } from "./stat.js";
import { MAX_TEXT_BYTES, readText } from "./text.js";
import { Notice } from "./viewer-notice.js";
import { Pdf } from "./viewer-pdf.js";
import { Picture, preload } from "./viewer-picture.js";
import { useRetry } from "./viewer-retry.js";

// Parsing blocks the page, so a larger document is shown as plain text.
const MAX_MARKDOWN_BYTES = 300_000;
const MIN_SWIPE_PIXELS = 50;
const NEIGHBOR_WINDOW = 200;
// The position in a longer listing includes its folders, because skipping them would load all of it.
const MAX_COUNTED = 5000;

const isViewable = (entry) => !isFolder(entry) && may("read", entry);

function Player({ entry }) {
  const src = urlOf(entry.path).href;
  const { retry, isWaiting, refusal } = useRetry(src);
  if (refusal) return html`<${Notice} entry=${entry} text=${refusal} />`;
  return isWaiting ? html`<span class="spinner" role="progressbar" aria-label="Loading" />` : html`<${Media} ...${{ entry, src, retry }} />`;
}

function Media({ entry, src, retry }) {
  const player = useRef();
  const [gap, setGap] = useState();
  useLayoutEffect(() => {
    const element = player.current;
    watchPlayer(element, (text) => (element.error && element.readyState === element.HAVE_NOTHING && retry()) || setGap(text));
  }, []);
  const showsNothing = Boolean(player.current?.error) && !player.current.played.length;
  return html`
    <${kindOf(entry)} ref=${player} src=${src} hidden=${showsNothing} controls autoplay playsinline />
    <${Notice} entry=${entry} text=${gap} />
  `;
}

/** Return `{content, isText}` for a text file or a file of an unknown kind. */
async function loadText(entry, heading, signal) {
  const isUnknown = kindOf(entry) !== "text";
  const notice = (text, canOpen) => html`<${Notice} ...${{ entry, text, canOpen }} />`;
  const file = entry.size > MAX_TEXT_BYTES ? undefined : await readText(entry.path, signal);
  if (isUnknown && (!file || file.looksBinary)) return { content: notice(`No preview is available for this file (${sizeText(entry.size)}).`) };
  if (!file) return { content: notice(`Text of more than ${sizeText(MAX_TEXT_BYTES)} cannot be shown here.`, entry.content_type?.startsWith("text/plain")) };
  if (!isMarkdown(entry) || entry.size > MAX_MARKDOWN_BYTES) {
    const gap = file.looksBinary && "This file contains data that is not text, and that cannot be shown.";
    return { content: html`<pre tabindex="0">${file.text}</pre>${notice(gap)}`, isText: true };
  }
  const { renderMarkdown, showHeading } = await import("./markdown.js");
  const { fragment, isComplete } = renderMarkdown(file.text, entry.path);
  function fill(article) {
    article?.append(fragment);
    if (article && heading) showHeading(article, heading);
  }
  const gap = !isComplete && "This document has embedded content that is not shown.";
  return { content: html`<article class="markdown" tabindex="0" ref=${fill} />${notice(gap)}`, isText: true };
}

const PLAYERS = { video: Player, audio: Player, pdf: Pdf };

/** Return the nearest readable file before (-1) or after (1) an index, if there is one. */
async function neighbor(listing, index, step, skipped = []) {
  for (let edge = index; index >= 0 && edge >= 0 && edge < listing.count; edge += step * NEIGHBOR_WINDOW) {
    const entries = await (step > 0 ? listing.slice(edge + 1, edge + 1 + NEIGHBOR_WINDOW) : listing.slice(Math.max(edge - NEIGHBOR_WINDOW, 0), edge));
    const found = entries[step > 0 ? "find" : "findLast"]((entry) => isViewable(entry) && !skipped.includes(entry.path));
    if (found) return found;
  }
}

const isGone = (path) => stat(path).then(() => false, ({ status }) => status === 404);

/** Return the file to show once another is deleted. The listing may still contain files that were deleted just before. */
async function successor(listing, path, skipped = []) {
  const find = (step) => neighbor(listing, listing.indexOf(path), step, skipped);
  const other = (await find(1)) ?? (await find(-1));
  return other && (await isGone(other.path)) ? successor(listing, path, [...skipped, other.path]) : other;
}

/** Return the place of an index among the files that the viewer steps through: "3 of 120". */
function usePosition(listing, index) {
  const { data: skipped } = useLoad(async () => {
    const entries = listing.count && listing.count <= MAX_COUNTED ? await listing.slice(0, listing.count) : [];
    return entries.flatMap((entry, at) => (isViewable(entry) ? [] : [at]));
  }, [listing, listing.count]);
  if (!skipped || index < 0 || skipped.includes(index)) return "";
  return `${numberText(index + 1 - skipped.filter((at) => at < index).length)} of ${numberText(listing.count - skipped.length)}`;
}

/** Return touch handlers that call `onSwipe` with -1 or 1. */
function useSwipe(onSwipe) {
  const start = useRef();
  return {
    onTouchStart({ touches, target }) {
      // Pinching, panning a zoomed page, scrolling wide text and seeking are not swipes.
      const isOther = touches.length > 1 || visualViewport.scale > 1 || target.closest("pre, table, audio, .full-size");
      start.current = isOther ? undefined : touches[0];
    },
    onTouchEnd({ changedTouches: [end] }) {
      if (!start.current) return;
      const [x, y] = [end.clientX - start.current.clientX, end.clientY - start.current.clientY];
      if (Math.abs(x) > Math.max(MIN_SWIPE_PIXELS, 2 * Math.abs(y))) onSwipe(-Math.sign(x));
    },
  };
}

/** Show the file `query.view`, which is usually in the listing. */
export function Viewer({ listing, query }) {
  const path = query.view;
  const index = listing.indexOf(path);
  const listed = index < 0 ? undefined : listing.at(index);
  const unlisted = useLoad((signal) => (listed ? undefined : stat(path, signal)), [path, Boolean(listed)]);
  // A file that is being deleted stays on the screen until the next one replaces it.
  const [deleting, setDeleting] = useState();
  const entry = listed ?? (deleting?.path === path ? deleting : unlisted.data);
  const kind = entry && kindOf(entry);
  const key = entry && entry.path + entry.etag;
  const text = useLoad((signal) => ["text", "file"].includes(kind) && loadText(entry, query.heading, signal), [key]);
  const neighbors = useLoad(() => Promise.all([-1, 1].map((step) => neighbor(listing, index, step))), [index, listing.count]);
  const position = usePosition(listing, index);
  // These hold the key of a picture, so that they do not apply to the next one.
  const [loaded, setLoaded] = useState();
  const [enlarged, setEnlarged] = useState();
  const isFullSize = kind === "image" && enlarged === key;
  const direction = useRef(1);
  const [run, , error] = useJob((job) => job());
  const hrefAt = (view) => hrefOf(route.value.path, { ...query, view, heading: undefined }, route.value.page);
  const show = (other) => navigate(hrefAt(other.path), { replace: true, state: history.state });
  const upcoming = (kind !== "image" || loaded === key) && neighbors.data?.[(direction.current + 1) / 2];
  useLayoutEffect(() => preload(upcoming), [upcoming]);
  // A Markdown link can lead to a folder.
  useLayoutEffect(() => void (entry && isFolder(entry) && navigate(hrefOf(path), { replace: true })), [entry]);

  // The focused element may have belonged to the previous content.
  useLayoutEffect(() => void (document.activeElement === document.body && document.getElementById("viewer").focus()), [entry]);

  async function go(step) {
    const other = await neighbor(listing, listing.indexOf(path), step);
    direction.current = step;
    setEnlarged(undefined);
    if (other) show(other);
  }
  const close = () => (history.state?.isViewer ? history.back() : navigate(hrefAt(undefined), { replace: true }));
  async function removeAndAdvance() {
    const other = await successor(listing, path);
    setDeleting(entry);
    try {
      // `remove` reports its own failure, after which the file is still there.
      const isDeleted = (await remove([entry])) && (await isGone(path));
      if (isDeleted && route.value.query.view === path) other ? show(other) : close();
    } finally {
      setDeleting(undefined);
    }
  }
  function onKeyDown(event) {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    const scrollsOrSeeks = event.target.matches("video, audio") || event.target.scrollWidth > event.target.clientWidth;
    if (step && !event.altKey && !scrollsOrSeeks) go(step);
    if (event.key === "Delete" && may("delete", entry)) run(removeAndAdvance);
  }
  const swipe = useSwipe(go);
  const arrow = (step, icon, label) => html`
    <${Tool} class="compact ${icon}" icon=${icon} label=${label} aria-disabled=${!neighbors.data?.[(step + 1) / 2]} onClick=${() => go(step)} />
  `;
  const toggleSize = () => kind === "image" && setEnlarged(isFullSize ? undefined : key);
  const tools = html`
    <span class="position" role="status">${position}</span>
    ${arrow(-1, "previous", "Previous")}${arrow(1, "next", "Next")}
    <div class="actions">
      ${kind === "image" && html`<${Tool} icon="fullSize" label="Full size" aria-pressed=${isFullSize} onClick=${toggleSize} />`}
      ${may("write", entry) && text.data?.isText && html`<${Tool} icon="edit" label="Edit" onClick=${() => run(() => edit(path))} />`}
      ${may("read", entry) && html`<${Tool} icon="people" label="Share" onClick=${async () => (await share(entry)) && close()} />`}
      <a class="button tool" title="Download" href=${urlOf(path, { download: true }).href} download>
        <${Icon} name="download" /><span>Download</span>
      </a>
      ${may("delete", entry) && html`<${Tool} icon="trash" label="Delete" onClick=${() => run(removeAndAdvance)} />`}
    </div>
  `;
  function content() {
    if (PLAYERS[kind]) return html`<${PLAYERS[kind]} key=${key} entry=${entry} />`;
    if (kind !== "image") return html`<${Loaded} key=${key} result=${text}>${(data) => data.content}<//>`;
    return html`<${Picture} key=${key} ...${{ entry, isFullSize }} onLoaded=${() => setLoaded(key)} />`;
  }
  const classes = ["image", "video"].includes(kind) ? "full media" : "full";
  return html`
    <${Modal} id="viewer" tabindex="-1" class=${classes} title=${html`<${Name} text=${nameOf(path)} />`} tools=${tools} onClose=${close} onKeyDown=${onKeyDown}>
      ${error && html`<div class="banner"><${Problem} error=${error} /></div>`}
      <div class="stage ${isFullSize ? "full-size" : ""}" tabindex=${isFullSize ? 0 : undefined} onDblClick=${toggleSize} ...${swipe}>
        <${Loaded} result=${{ data: entry, error: unlisted.error && !entry ? unlisted.error : undefined }}>${content}<//>
      </div>
      <${DialogToasts} />
    <//>
  `;
}
