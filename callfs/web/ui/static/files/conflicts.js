// Asks what to do when a name is in use, and finds a free one.

import { showDialog } from "../common/dialogs.js";
import { join, nameOf, parentOf, withSuffix } from "../common/paths.js";
import { html } from "../common/preact.js";
import { Check } from "../common/widgets.js";

const MAX_NAMES = 1000;

/** Return `resolve(path, {canReplace, hasMore})`, which resolves to "keep", "replace", "skip" or undefined. */
export function conflictResolver() {
  let forAll;
  return async (path, { canReplace, hasMore }) => {
    if (forAll && (canReplace || forAll !== "replace")) return forAll;
    let isForAll = false;
    const choice = await showDialog(`${nameOf(path)} already exists`, (close) => html`
      ${hasMore && html`<${Check} label="Do this for all conflicts" onChange=${({ target }) => (isForAll = target.checked)} />`}
      <div class="buttons">
        <button onClick=${() => close("skip")}>Skip</button>
        ${canReplace && html`<button class="danger" onClick=${() => close("replace")}>Replace</button>`}
        <button class="main" onClick=${() => close("keep")}>Keep both</button>
      </div>
    `);
    if (isForAll) forAll = choice;
    return choice;
  };
}

/** Call `attempt` with "name (2).ext", "name (3).ext" and so on, until it does not fail with status 409. */
export async function withFreeName(path, isFolder, attempt) {
  for (let number = 2; ; number++) {
    try {
      return await attempt(isFolder ? `${path} (${number})` : join(parentOf(path), withSuffix(nameOf(path), number)));
    } catch (error) {
      if (error.status !== 409 || number === MAX_NAMES) throw error;
    }
  }
}
