// The folders that are shared with the user.

import { useTitle } from "../common/hooks.js";
import { html } from "../common/preact.js";
import { Empty, Loaded } from "../common/widgets.js";
import { FolderCards } from "../files/places.js";

export function SharedPage({ me, places }) {
  useTitle("Shared with you");
  const content = (folders) =>
    folders.length
      ? html`<${FolderCards} folders=${folders} me=${me} />`
      : html`<${Empty} icon="people" title="No folders are shared with you">A folder appears here when someone shares it with you or your group.<//>`;
  return html`<div class="page"><h1>Shared with you</h1><${Loaded} result=${places.result}>${content}<//></div>`;
}
