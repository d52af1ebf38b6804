// The Share dialog.

import { call, urlOf } from "../common/api.js";
import { showDialog, showForm } from "../common/dialogs.js";
import { useLoad } from "../common/hooks.js";
import { html } from "../common/preact.js";
import { Action, Loaded } from "../common/widgets.js";
import { isFolder, may, modeWith } from "../files/kinds.js";
import { markModified } from "../files/operations.js";
import { stat } from "../files/stat.js";
import { AccessList, GrantForm, useAccess } from "./access.js";
import { EntryLinks } from "./links.js";
import { ownFolderOf } from "./own-folder.js";
import { Losers, preview } from "./preview.js";
import { FileGrantForm, hideFile } from "./single-file.js";

/** Ask before people lose access to an entry that becomes private. */
async function confirmPrivacy({ path, name }) {
  const { loses } = await preview("make_private", [{ source: path }]);
  return !loses.length || showForm(`Make ${name} private?`, html`<${Losers} readers=${loses} />`, { label: "Make private", danger: true });
}

function People({ entry, result, onMoved }) {
  const mayManage = isFolder(entry) && may("manage", entry);
  // A user who cannot examine the folder cannot share it either.
  const ownFolder = useLoad(() => (isFolder(entry) ? null : ownFolderOf(entry.path).catch((error) => (error.status === 403 ? null : Promise.reject(error)))));
  function onChanged() {
    result.reload();
    ownFolder.reload();
    markModified();
  }
  async function setPrivate(wanted) {
    if (wanted && !(await confirmPrivacy(entry))) return;
    await call("PATCH", urlOf(entry.path), { mode: modeWith(await stat(entry.path), wanted) });
    onChanged();
  }
  function content(access) {
    const isPrivate = access.private.some((each) => each.path === entry.path);
    const canChangeMode = entry.path !== "/" && may("write", entry) && (access.owner === access.user || access.level === "manage");
    const isMovableFile = !isFolder(entry) && may("delete", entry);
    const folder = ownFolder.data;
    const isHidden = folder?.isPrivate && !folder.isShared;
    const fileForm = () => html`<${FileGrantForm} file=${entry} ...${{ access, folder, onChanged, onMoved }} />`;
    return html`
      ${(mayManage || access.may_share) && html`<${GrantForm} path=${entry.path} mayManage=${mayManage} onChanged=${onChanged} />`}
      ${isMovableFile && html`<${Loaded} result=${ownFolder}>${fileForm}<//>`}
      <${AccessList} access=${access} mayManage=${mayManage} mayShare=${access.may_share} mayWrite=${may("write", entry)} ownFolder=${folder} onChanged=${onChanged} />
      <div class="buttons">
        ${canChangeMode && html`<${Action} run=${() => setPrivate(!isPrivate)}>${isPrivate ? "Stop being private" : "Make private"}<//>`}
        ${isMovableFile && !isHidden && access.owner === access.user && html`<${Action} run=${async () => (await hideFile(entry)) && onMoved()}>Hide in a private folder<//>`}
      </div>
    `;
  }
  return html`<h3>People</h3><${Loaded} result=${result}>${content}<//>`;
}

function Sharing({ entry, onMoved }) {
  const access = useAccess(entry.path);
  return html`
    <section><${EntryLinks} entry=${entry} onChanged=${() => (access.reload(), markModified())} /></section>
    <section><${People} entry=${entry} result=${access} onMoved=${onMoved} /></section>
  `;
}

/** Show the dialog. Resolve to true if it has moved the entry. */
export function share(entry) {
  const content = (close) => html`<${Sharing} entry=${entry} onMoved=${() => close(true)} />`;
  return showDialog(`Share ${entry.name || "all files"}`, content, { class: "two-column" });
}
