// The Share dialog.

import { call, urlOf } from "../common/api.js";
import { showDialog } from "../common/dialogs.js";
import { html } from "../common/preact.js";
import { Action, Loaded } from "../common/widgets.js";
import { isFolder, may, modeWith } from "../files/kinds.js";
import { markModified } from "../files/operations.js";
import { stat } from "../files/stat.js";
import { AccessList, GrantForm, useAccess } from "./access.js";
import { EntryLinks } from "./links.js";

function People({ entry, result }) {
  const canGrant = isFolder(entry) && may("manage", entry);
  function onChanged() {
    result.reload();
    markModified();
  }
  async function setPrivate(wanted) {
    await call("PATCH", urlOf(entry.path), { mode: modeWith(await stat(entry.path), wanted) });
    onChanged();
  }
  function content(access) {
    const isPrivate = access.private.some((each) => each.path === entry.path);
    const canChangeMode = entry.path !== "/" && may("write", entry) && (access.owner === access.user || access.level === "manage");
    return html`
      ${canGrant && html`<${GrantForm} path=${entry.path} onChanged=${onChanged} />`}
      <${AccessList} access=${access} mayManage=${canGrant} mayWrite=${may("write", entry)} onChanged=${onChanged} />
      ${canChangeMode && html`<${Action} run=${() => setPrivate(!isPrivate)}>${isPrivate ? "Stop being private" : "Make private"}<//>`}
      ${!isFolder(entry) && html`<p class="hint">To share a file with a user or group, share its folder.</p>`}
    `;
  }
  return html`<h3>People</h3><${Loaded} result=${result}>${content}<//>`;
}

function Sharing({ entry }) {
  const access = useAccess(entry.path);
  return html`
    <section><${EntryLinks} entry=${entry} onChanged=${() => (access.reload(), markModified())} /></section>
    <section><${People} entry=${entry} result=${access} /></section>
  `;
}

export function share(entry) {
  const content = () => html`<${Sharing} entry=${entry} />`;
  return showDialog(`Share ${entry.name || "all files"}`, content, { class: "two-column" });
}
