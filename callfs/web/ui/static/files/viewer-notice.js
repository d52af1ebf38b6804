// Tells the user that the viewer does not show all of a file, and offers the other ways to get at it.

import { urlOf } from "../common/api.js";
import { html } from "../common/preact.js";

/**
 * Show a text, if there is one, below the preview or in its place.
 * @param {{entry: {path: string}, text?: string, canOpen?: boolean}} properties `canOpen` says that the browser would
 *   show more in a tab of its own. Otherwise, opening the file would only fail again, or download it.
 */
export const Notice = ({ entry, text, canOpen }) => text && html`
  <div class="notice" role="alert">
    <p>${text}</p>
    ${canOpen && html`<a class="button" href=${urlOf(entry.path).href} target="_blank">Open in a new tab</a>`}
    <a class="button" href=${urlOf(entry.path, { download: true }).href} download>Download the file</a>
  </div>
`;
