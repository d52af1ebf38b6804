// The policies page: the values in effect in a directory, and the directories that have their own policy.

import { get, urlOf } from "../common/api.js";
import { dateText, durationText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { usePages } from "../common/pages.js";
import { nameOf, parentOf } from "../common/paths.js";
import { html, useState } from "../common/preact.js";
import { hrefOf, navigate } from "../common/router.js";
import { notify } from "../common/toasts.js";
import { Action, Field, Form, Loaded, Table } from "../common/widgets.js";
import { editPart, PARTS, Warnings } from "./policy-settings.js";
import { valueText } from "./values.js";

const REQUESTS_PER_SEARCH = 25;

const hrefTo = (path) => hrefOf(path, {}, "admin/policies");
const link = (path, text = path) => html`<a href=${hrefTo(path)}>${text}</a>`;

/** Return a row `{setting, value, source}` for each value of a part that is in effect. */
function effectiveRows(policy, part) {
  const { path, effective } = policy;
  return PARTS[part].settings.flatMap((setting) => {
    const unlimited = { setting: { ...setting, none: "No limit" }, value: null, source: null };
    if (part === "child_quota") return setting.name in policy.child_quota ? { setting, value: policy.child_quota[setting.name], source: path } : unlimited;
    if (part !== "quota") return { setting, value: null, source: null, ...(effective[part]?.[setting.name] ?? effective[part]) };
    const quotas = effective.quotas.filter((quota) => quota[setting.name] !== null);
    const isInherited = ({ source }) => source === path && !(setting.name in policy.quota);
    const rows = quotas.map((quota) => ({ setting, value: quota[setting.name], source: quota.source, isInherited: isInherited(quota) }));
    return rows.length ? rows : unlimited;
  });
}

function warningsOf(policy, part) {
  if (part === "storage") return policy.warnings;
  if (part === "quota") return policy.quota_warnings;
  const expiry = policy.effective.expire_after;
  if (part === "expire_after" && expiry.is_stopped) return [`nothing expires, because ${expiry.set_by} no longer manages ${expiry.source}; set the period again`];
  if (part !== "history") return [];
  const { held } = policy.effective;
  const pending = held && `firm retention of ${durationText(held.keep)} applies until ${dateText(held.until, true)}, despite its reduction`;
  return [...policy.history_warnings, ...(pending ? [pending] : [])];
}

function Part({ policy, part, onChanged }) {
  const { title, note } = PARTS[part];
  async function edit() {
    if (!(await editPart(policy, part))) return;
    notify(`Saved the policy of ${policy.path}.`);
    onChanged();
  }
  function source(row) {
    if (row.isInherited) return html`${link(parentOf(policy.path))}, for each subfolder`;
    const folder = row.source === null ? "Default" : row.source === policy.path ? "This folder" : link(row.source);
    return row.set_by ? html`${folder} (${row.set_by}, ${dateText(row.set_at, true)})` : folder;
  }
  const columns = [["Setting", (row) => row.setting.label], ["Value", valueText], ["Set by", source]];
  return html`
    <section class="admin-part">
      <div class="heading"><h2>${title}</h2><button aria-label="Edit ${title.toLowerCase()}" onClick=${edit}>Edit</button></div>
      ${note && html`<p class="hint">${note}</p>`}
      <${Warnings} warnings=${warningsOf(policy, part)} />
      <${Table} label=${title} columns=${columns} rows=${effectiveRows(policy, part)} keyOf=${(row) => `${row.setting.name} ${row.source}`} />
    </section>
  `;
}

/** Return whether a folder sets or inherits any storage setting, apart from the one that every new server has. */
function hasStoragePolicy({ effective }) {
  const isInitial = (name, { value, source }) => name === "survive" && value === 1 && source === "/";
  return Object.entries(effective.storage).some(([name, each]) => each.source !== null && !isInitial(name, each));
}

/** The parts of a policy. Without a second disk, storage comes last, and is folded unless it has been set. */
function Parts({ policy, hasSeveralDisks, onChanged }) {
  const isBucket = policy.path !== "/" && parentOf(policy.path) === "/";
  const canExpire = policy.path !== "/" && policy.path !== "/home";
  const isOffered = (part) => (isBucket || !PARTS[part].isForBuckets) && (part !== "child_quota" || part in policy) && (part !== "expire_after" || canExpire);
  const parts = Object.keys(PARTS).filter(isOffered);
  const view = (part) => html`<${Part} key=${part} policy=${policy} part=${part} onChanged=${onChanged} />`;
  const [startsOpen] = useState(() => hasStoragePolicy(policy));
  if (hasSeveralDisks) return parts.map(view);
  return html`
    ${parts.filter((part) => part !== "storage").map(view)}
    <details open=${startsOpen}><summary>Storage on more nodes or in S3</summary>${view("storage")}</details>
  `;
}

/** Return whether files can have copies. A node has at most one disk. If the nodes are unknown, nothing is folded. */
const findSeveralDisks = (signal) => get("nodes", signal).then(({ nodes }) => nodes.filter((node) => node.zone !== null).length > 1, () => true);

function FolderChoice({ path }) {
  const result = usePages((cursor) => urlOf(path, { cursor, limit: 1000 }, "directories"), "items", [path]);
  const folders = result.data?.filter((entry) => entry.type === "directory") ?? [];
  const open = ({ folder }) => navigate(hrefTo(`/${folder.replace(/^\/+/, "")}`));
  return html`
    <${Form} class="admin-inline" label="Show" submit=${open}><${Field} name="folder" label="Folder" initial=${path} required /><//>
    <nav class="admin-folders" aria-label="Folders">
      ${path !== "/" && link(parentOf(path), "↑ Parent folder")}
      ${folders.map((entry) => link(entry.path, `${nameOf(entry.path)}/`))}
    </nav>
    ${result.more}
  `;
}

/** Continue a search of the tree, with a bounded number of requests. */
async function search({ policies = [], cursor } = {}, signal) {
  for (let count = 0; count < REQUESTS_PER_SEARCH; count++) {
    const page = await get(urlOf("", { cursor }, "policies"), signal);
    [policies, cursor] = [[...policies, ...page.policies], page.next_cursor];
    if (!cursor) break;
  }
  return { policies, cursor };
}

function OwnPolicies() {
  const first = useLoad((signal) => search(undefined, signal));
  const [continued, setContinued] = useState();
  const columns = [["Folder", (each) => link(each.path)], ["Sets", (each) => each.sets.map((part) => PARTS[part].title).join(", ")]];
  const view = (found) => html`
    <${Table} label="Folders with their own policy" columns=${columns} rows=${found.policies} keyOf=${(each) => each.path} empty="None found." />
    ${found.cursor && html`
      <p class="hint">Only a part of the tree has been searched.</p>
      <${Action} run=${async () => setContinued(await search(found))}>Search further<//>
    `}
  `;
  return html`<h2>Folders with their own policy</h2><${Loaded} result=${first}>${(found) => view(continued ?? found)}<//>`;
}

export function Policies({ path }) {
  const result = useLoad((signal) => get(urlOf(path, {}, "policy"), signal), [path]);
  const [changes, setChanges] = useState(0);
  function onChanged() {
    result.reload();
    setChanges(changes + 1);
  }
  const disks = useLoad(findSeveralDisks);
  const parts = (policy) => html`
    <${Loaded} result=${disks}>${(hasSeveralDisks) => html`<${Parts} key=${policy.path} ...${{ policy, hasSeveralDisks, onChanged }} />`}<//>
  `;
  return html`
    <h1>Policy of ${path}</h1>
    <${FolderChoice} key=${path} path=${path} />
    <${Loaded} result=${result}>${parts}<//>
    <${OwnPolicies} key=${changes} />
  `;
}
