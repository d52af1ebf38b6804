// The folders from which a user starts: their first folder, and those that are shared with them.

import { get } from "../common/api.js";
import { useEvent, useLoad } from "../common/hooks.js";
import { isWithin, nameOf, parentOf } from "../common/paths.js";
import { personText } from "../common/people.js";
import { html } from "../common/preact.js";
import { hrefOf, route } from "../common/router.js";
import { LEVELS } from "../sharing/access.js";
import { dropTarget } from "./dragging.js";
import { FileIcon } from "./file-icon.js";
import { modified, outermost } from "./operations.js";

const byName = new Intl.Collator(undefined, { numeric: true });

/**
 * Return `{home, shared, result}`, and keep it current. `shared` lists `{path, label, owner, level}`, and is empty
 * until `result`, the result of `useLoad`, has it.
 */
export function usePlaces(me, home) {
  const result = useLoad(async (signal) => {
    const isOwn = ({ path }) => path === home || (home !== "/" && isWithin(path, home));
    const items = (await get("shared", signal)).items.filter((each) => !isOwn(each));
    const labelOf = ({ path }) => (path === `/home/${me.user}` ? "Home" : nameOf(path) || "All files");
    // No grant leads to the root, but a user who starts in their home may be allowed to open it.
    const opensRoot = home !== "/" && me.path === "/" && !me.is_restricted && !items.some(({ path }) => path === "/");
    if (opensRoot) items.push({ path: "/", owner: "root", level: me.is_admin ? "manage" : "append" });
    return items.map((each) => ({ ...each, label: labelOf(each) })).sort((a, b) => byName.compare(a.label, b.label));
  }, [home]);
  const { reload } = result;
  useEvent("change", reload, modified);
  useEvent("change", () => route.value.query.view || reload(), route);
  useEvent("focus", reload);
  return { home, shared: result.data ?? [], result };
}

/** Return the shared folders that are not inside another one. */
export const topmost = (shared) => [...shared.filter(({ path }) => path === "/"), ...outermost(shared.filter(({ path }) => path !== "/"))];

/** Return the innermost of the first folder and the shared folders that contains a path, or undefined. */
export const placeOf = (path, { home, shared }) =>
  [{ path: home, label: "Files" }, ...topmost(shared)].filter((place) => isWithin(path, place.path)).sort((a, b) => b.path.length - a.path.length)[0];

/** Return the attributes of a link to a folder, which also accepts dragged entries. */
export const folderLink = (path) => ({ href: hrefOf(path), ...dropTarget(path) });

/** Shared folders as cards. */
export function FolderCards({ folders, me }) {
  const card = ({ path, label, owner, level }) => html`
    <li key=${path}>
      <a ...${folderLink(path)} title=${path}>
        <${FileIcon} entry=${{ type: "directory" }} />
        <span>
          <bdi>${label}</bdi>
          <small>${LEVELS[level]}${![me.user, "root"].includes(owner) && ` · from ${personText(owner)}`}</small>
          ${folders.filter((each) => each.label === label).length > 1 && html`<small>in <bdi>${parentOf(path)}</bdi></small>`}
        </span>
      </a>
    </li>
  `;
  return html`<ul class="cards" aria-label="Shared folders">${folders.map(card)}</ul>`;
}
