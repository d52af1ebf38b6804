// Resolves the conflict when a file or folder arrives at a name that is in use.

import { get, urlOf } from "../common/api.js";
import { showDialog } from "../common/dialogs.js";
import { useLoad } from "../common/hooks.js";
import { join, nameOf, parentOf, withSuffix } from "../common/paths.js";
import { html, useRef } from "../common/preact.js";
import { Check } from "../common/widgets.js";

export const MAX_NUMBER = 1000;
const MAX_QUERIES = 20;

/** Return a path with a number in its name: "/a.txt" becomes "/a (2).txt". */
export const numbered = (path, number, isFolder = false) =>
  isFolder ? `${path} (${number})` : join(parentOf(path), withSuffix(nameOf(path), number));

/** Call `attempt` with numbered variants of a path until it finds one that is free, and return its result. */
export async function withFreeName(path, isFolder, attempt) {
  for (let number = 2; ; number++) {
    try {
      return await attempt(numbered(path, number, isFolder));
    } catch (error) {
      if (error.code !== "FILE_ALREADY_EXISTS" || number >= MAX_NUMBER) throw error;
    }
  }
}

/** Return whether a folder's history keeps a replaced file. A move keeps it wherever there is a trash. */
async function keepsReplaced(folder, isMove, signal) {
  const { keep, overwrites } = (await get(urlOf(folder, {}, "policy"), signal)).effective.history;
  return keep.value > 0 && (isMove || overwrites.value);
}

async function hasOwnLink(path, signal) {
  const { links } = await get(urlOf(path, {}, "grants"), signal);
  return links.some((link) => link.path === path);
}

function LinkWarning({ paths }) {
  const { data: linked } = useLoad(
    (signal) => paths.length <= MAX_QUERIES && Promise.all(paths.map((path) => hasOwnLink(path, signal))),
    [paths.join("\n")],
  );
  if (linked && !linked.some(Boolean)) return null;
  return html`<p class="warning">${linked ? "There is a link to the existing file. It" : "Any link to a replaced file"} will show the new content, even if that is private.</p>`;
}

/** Says what becomes of the files at `paths` and their links if they are replaced. It warns until it knows better. */
export const ReplaceWarning = ({ paths, isMove }) => html`
  <${VersionWarning} paths=${paths} isMove=${isMove} /><${LinkWarning} paths=${paths} />
`;

function VersionWarning({ paths, isMove }) {
  const folders = [...new Set(paths.map(parentOf))];
  const { data: kept } = useLoad(
    (signal) => folders.length <= MAX_QUERIES && Promise.all(folders.map((folder) => keepsReplaced(folder, isMove, signal))),
    [folders.join("\n")],
  );
  if (kept && kept.every(Boolean)) return html`<p class="hint">Replace keeps the old content as a version.</p>`;
  const isCertain = kept && !kept.some(Boolean);
  return html`<p class="warning">${isCertain ? "No version is kept here. Replace cannot be undone." : "Replace cannot be undone where no version is kept."}</p>`;
}

function Question({ path, canReplace, hasMore, isMove, close }) {
  const element = useRef();
  const answer = (choice) => () => close({ choice, isForAll: element.current.querySelector("input")?.checked });
  return html`
    <div ref=${element}>
      <p>The folder <bdi>${parentOf(path)}</bdi> has an item with this name.</p>
      ${canReplace && html`<${ReplaceWarning} paths=${[path]} isMove=${isMove} />`}
      ${hasMore && html`<${Check} label="Do this for all conflicts" />`}
      <p class="buttons">
        <button onClick=${answer("skip")}>Skip</button>
        ${canReplace && html`<button class="danger" onClick=${answer("replace")}>Replace</button>`}
        <button class="main" onClick=${answer("keep")}>Keep both</button>
      </p>
    </div>
  `;
}

/**
 * Return a function that asks about each conflict of one batch, unless an earlier answer applies to it.
 * It resolves to "keep", "replace" or "skip", or to undefined if the user cancels.
 */
export function conflictResolver({ isMove = false } = {}) {
  let forAll;
  return async (path, { canReplace = false, hasMore = false } = {}) => {
    if (forAll && (canReplace || forAll !== "replace")) return forAll;
    const question = (close) => html`<${Question} ...${{ path, canReplace, hasMore, isMove, close }} />`;
    const { choice, isForAll } = (await showDialog(`${nameOf(path)} already exists`, question)) ?? {};
    if (isForAll) forAll = choice;
    return choice;
  };
}
