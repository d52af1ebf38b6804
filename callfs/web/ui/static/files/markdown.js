// Renders Markdown. This is the only place where stored content becomes markup, and it is sanitized first.

import { urlOf } from "../common/api.js";
import { encodePath, parentOf } from "../common/paths.js";
import { hrefOf } from "../common/router.js";
import DOMPurify from "../vendor/dompurify.js";
import { marked } from "../vendor/marked.js";

// No forms, classes, IDs or styles, so a document cannot imitate or interfere with the web UI.
const RULES = {
  ALLOWED_TAGS: "a b blockquote br code dd del details dl dt em h1 h2 h3 h4 h5 h6 hr i img kbd li ol p pre s strong sub summary sup table tbody td th thead tr ul".split(" "),
  ALLOWED_ATTR: "align alt colspan href rowspan src start title".split(" "),
  ALLOW_ARIA_ATTR: false,
  ALLOW_DATA_ATTR: false,
  RETURN_DOM_FRAGMENT: true,
};
// The elements whose content is lost when they are removed. Others, such as div, leave their text.
const EMBEDDED = /^(audio|embed|iframe|math|object|svg|video)$/i;
const TREE = "callfs://tree";
const FRONT_MATTER = /^(---|\+\+\+)[ \t]*\n(?=\S)(.*?)\n(?:\1|\.\.\.)[ \t]*(?:\n|$)/s;

marked.use({ renderer: { checkbox: ({ checked }) => (checked ? "☑ " : "☐ ") } });

/** Return the path that a relative URL in a document refers to, or null for any other URL. */
function resolve(url, documentPath) {
  try {
    const { protocol, host, pathname } = new URL(url, TREE + encodePath(documentPath));
    const path = decodeURIComponent(pathname);
    // An encoded dot segment would lead out of /v1/files.
    return `${protocol}//${host}` === TREE && !path.split("/").includes("..") ? path : null;
  } catch {
    return null;
  }
}

/** Return the anchor that GitHub gives to a heading. */
const anchorOf = (text) => text.normalize().trim().toLowerCase().replace(/[^\p{L}\p{M}\p{N} _-]/gu, "").replaceAll(" ", "-");

/** Return the decoded fragment of a URL, or undefined. */
const fragmentOf = (url) => new URLSearchParams(`f=${url.split("#")[1] ?? ""}`).get("f") || undefined;

/** Go to the heading of a rendered document that an anchor names, or else to its start. Headings have no IDs. */
export function showHeading(article, anchor = "") {
  const counts = new Map();
  const heading = [...article.querySelectorAll("h1, h2, h3, h4, h5, h6")].find(({ textContent }) => {
    const own = anchorOf(textContent);
    const repeats = counts.get(own) ?? 0;
    counts.set(own, repeats + 1);
    return (repeats ? `${own}-${repeats}` : own) === anchorOf(anchor);
  });
  if (!heading) return article.scrollTo(0, 0);
  Object.assign(heading, { tabIndex: -1 }).focus({ preventScroll: true });
  heading.scrollIntoView();
}

/** Return the DOM `fragment` for the Markdown file at a path, and whether it `isComplete`. */
export function renderMarkdown(text, documentPath) {
  const [frontMatter = "", , fields] = FRONT_MATTER.exec(text) ?? [];
  // The fragment belongs to an inert document, so its images are not requested yet.
  const fragment = DOMPurify.sanitize(marked.parse(text.slice(frontMatter.length)), RULES);
  const isComplete = !DOMPurify.removed.some(({ element }) => EMBEDDED.test(element?.nodeName));
  if (fields) fragment.prepend(Object.assign(document.createElement("pre"), { textContent: fields }));
  for (const link of fragment.querySelectorAll("a[href]")) {
    const path = resolve(link.getAttribute("href"), documentPath);
    const heading = fragmentOf(link.getAttribute("href"));
    if (path === null) Object.assign(link, { target: "_blank", rel: "noopener noreferrer" });
    else link.href = path.endsWith("/") ? hrefOf(path) : hrefOf(parentOf(path), { view: path, heading });
    if (path !== documentPath) continue;
    link.addEventListener("click", (event) => {
      if (event.ctrlKey || event.metaKey || event.shiftKey) return;
      event.preventDefault();
      showHeading(link.closest("article"), heading);
    });
  }
  for (const image of fragment.querySelectorAll("img")) {
    const path = image.hasAttribute("src") ? resolve(image.getAttribute("src"), documentPath) : null;
    if (path === null) image.replaceWith(`[${image.alt || "Image"}: not loaded from another site]`);
    else Object.assign(image, { src: urlOf(path), alt: image.alt });
  }
  for (const block of fragment.querySelectorAll("pre, table")) block.tabIndex = 0;
  return { fragment, isComplete };
}
