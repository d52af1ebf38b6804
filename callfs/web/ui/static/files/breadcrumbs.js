// The trail from a starting place to the open folder.

import { Icon } from "../common/icons.js";
import { MenuButton } from "../common/menu.js";
import { Name } from "../common/name.js";
import { nameOf, parentOf } from "../common/paths.js";
import { html } from "../common/preact.js";
import { hrefOf, navigate } from "../common/router.js";
import { folderLink, placeOf } from "./places.js";

const MAX_STEPS = 4;

/** Return the steps to a folder as `{label, href}`, with the `path` of those that are folders. */
export function trailTo(folder, places) {
  // A user who starts at the root sees whole paths.
  const place = places.home === "/" ? undefined : placeOf(folder, places);
  const top = place ?? { path: "/", label: places.home === "/" ? "Files" : "All files" };
  const steps = [];
  for (let path = folder; path !== top.path; path = parentOf(path)) steps.unshift({ path, label: nameOf(path) });
  const start = place && place.path !== places.home ? [{ label: "Shared", href: "#shared" }] : [];
  return [...start, ...[top, ...steps].map(({ path, label }) => ({ path, label, href: hrefOf(path) }))];
}

/** A narrow screen shows only the folder, and an arrow to its parent. */
export function Breadcrumbs({ steps, isNarrow }) {
  const target = ({ path, href }) => (path ? folderLink(path) : { href });
  const link = (step) => html`
    <a key=${step.href} ...${target(step)} title=${step.label} aria-current=${step === steps.at(-1) ? "page" : undefined}><${Name} text=${step.label} /></a>
  `;
  const up = steps.at(-2);
  const skipped = steps.slice(1, -2).map(({ label, href }) => ({ label, icon: "folder", run: () => navigate(href) }));
  let content = steps.map(link);
  if (isNarrow) {
    content = [up && html`<a class="up" ...${target(up)} aria-label="Up to ${up.label}"><${Icon} name="previous" /></a>`, content.at(-1)];
  } else if (steps.length > MAX_STEPS) {
    content.splice(1, skipped.length, html`<${MenuButton} class="compact" icon="ellipsis" label="Folders above" title="Folders above" actions=${skipped} />`);
  }
  return html`<nav id="trail" aria-label="Breadcrumb">${content}</nav>`;
}
