// The grants and links of deleted entries, which work again after a restore.

import { call, get, urlOf } from "../common/api.js";
import { confirm, showDialog } from "../common/dialogs.js";
import { sentence } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { html } from "../common/preact.js";
import { Action, Problem } from "../common/widgets.js";

/** @typedef {{kind: string, path: string, description: string, subject?: string}} WayIn */

/** @param {{label: string, ways: WayIn[], button?: (way: WayIn) => unknown}} properties */
const Ways = ({ label, ways, button }) => ways.length > 0 && html`
  <h3>${label}</h3>
  <ul class="items" aria-label=${label}>
    ${ways.map((way) => html`<li><span><bdi>${sentence(way.description)}</bdi></span>${button?.(way)}</li>`)}
  </ul>
`;

/**
 * List the ways in to the deleted entries of a folder.
 * @param {{path: string, mayManage?: boolean}} properties
 */
export function DeletedAccess({ path, mayManage }) {
  const { data, error, reload } = useLoad((/** @type {AbortSignal} */ signal) => get(urlOf(path, {}, "trash-access"), signal), [path]);
  /** @param {WayIn} way */
  async function revoke(way) {
    const submit = () => call("DELETE", urlOf(way.path, { subject: way.subject }, "trash-access"));
    if (await confirm("Remove this access?", `This ends ${way.description}. A restore does not bring it back.`, "Remove", submit)) reload();
  }
  /** @param {WayIn} way */
  function button(way) {
    if (!mayManage || way.kind === "link" || !way.subject) return null;
    return html`<${Action} aria-label="Remove ${way.description}" run=${() => revoke(way)}>Remove<//>`;
  }
  if (error && error.status !== 403) return html`<${Problem} error=${error} />`;
  return html`<${Ways} label="Access to deleted items" ways=${data?.items ?? []} button=${button} />`;
}

/**
 * Show the ways in that restores have reopened or could not bring back, if there are any.
 * @param {{reopened?: WayIn[], lost?: WayIn[]}[]} results the responses of the server
 */
export function showRestoredAccess(results) {
  const reopened = results.flatMap((each) => each.reopened ?? []);
  const lost = results.flatMap((each) => each.lost ?? []);
  if (!reopened.length && !lost.length) return;
  showDialog("Access after the restore", (/** @type {() => void} */ close) => html`
    <${Ways} label="In effect again" ways=${reopened} />
    <${Ways} label="No longer in effect" ways=${lost} />
    <p class="hint">To change who has access, choose Share in the item's menu.</p>
    <p class="buttons"><button class="main" onClick=${() => close()}>Done</button></p>
  `);
}
