// The trash: deleted files and folders, and the contents of a deleted folder.

import { call, get, urlOf } from "../common/api.js";
import { confirm, showForm } from "../common/dialogs.js";
import { countText, dateText, sizeText } from "../common/format.js";
import { useLoad, useTitle } from "../common/hooks.js";
import { usePages } from "../common/pages.js";
import { cleanPath, isWithin, join, parentOf, withSuffix } from "../common/paths.js";
import { html } from "../common/preact.js";
import { hrefOf, navigate } from "../common/router.js";
import { notify } from "../common/toasts.js";
import { Action, Field, Loaded, Table } from "../common/widgets.js";
import { isFolder } from "./kinds.js";
import { restore } from "./operations.js";

/** Restore an item. If its place is taken or gone, ask for another. */
async function restoreItem(item) {
  try {
    await restore(item);
    return notify(`Restored ${item.path}.`);
  } catch (error) {
    if (error.status !== 409) throw error;
    const initial = join(parentOf(item.path), withSuffix(item.name, "restored"));
    const fields = html`<p>Cannot restore it in place: ${error.message}</p><${Field} label="Restore to" name="path" initial=${initial} required />`;
    const submit = ({ path }) => restore(item, { destination: path }).then(() => path);
    const path = await showForm(`Restore ${item.name}`, fields, { label: "Restore", submit });
    if (path) notify(`Restored ${path}.`);
  }
}

async function purge({ path, version }) {
  const result = await call("DELETE", urlOf(path, { version }, "history"));
  if (result.protected) throw new Error("The item is under firm retention, and cannot be deleted before it expires.");
  if (result.denied) throw new Error("You do not have permission to delete the item permanently.");
}

/** Return a function that says whether the user manages an item, by role, ownership or grant. */
function useManages(me) {
  const grants = useLoad((signal) => get("shared", signal)).data?.items ?? [];
  const isGranted = (item) => grants.some(({ path, level }) => level === "manage" && isWithin(item.path, path));
  return (item) => me.level === "manage" && (me.is_admin || (item.owner === me.user && !me.is_restricted) || isGranted(item));
}

const MAX_LOSSES = 1000;

async function loadLosses(scope, signal) {
  const losses = [];
  let cursor;
  do {
    const page = await get(urlOf(scope, { recursive: true, limit: 1, purged_cursor: cursor }, "history"), signal);
    losses.push(...(page.purged ?? []));
    cursor = page.next_purged_cursor;
  } while (cursor && losses.length < MAX_LOSSES);
  return { losses, isPartial: Boolean(cursor) };
}

/** The items that were purged before they expired. */
function Losses({ scope }) {
  const { losses = [], isPartial } = useLoad((signal) => loadLosses(scope, signal), [scope]).data ?? {};
  const columns = [
    ["Path", (loss) => html`<bdi>${loss.path}</bdi>`],
    ["Size", (loss) => (isFolder(loss) ? "Folder" : sizeText(loss.size))],
    ["Deleted or overwritten", (loss) => dateText(loss.retained_at, true)],
    ["Purged", (loss) => dateText(loss.purged_at, true)],
  ];
  return losses.length > 0 && html`
    <details>
      <summary>${isPartial && "At least "}${countText(losses.length, "item")} purged early. Only a backup can restore them.</summary>
      <${Table} label="Purged items" columns=${columns} rows=${losses} keyOf=${(loss) => loss.path + loss.retained_at} />
    </details>
  `;
}

export function TrashPage({ me, path, query: { version } }) {
  useTitle("Trash");
  const scope = path === "/" ? me.path : path;
  const selector = version ? { version } : { recursive: true, kind: "deleted,replaced" };
  const result = usePages((cursor) => urlOf(scope, { ...selector, cursor }, "history"), "items", [scope, version]);
  const manages = useManages(me);

  function name(item) {
    const text = html`<bdi>${item.name}</bdi>`;
    return html`
      ${isFolder(item) ? html`<a href=${hrefOf(item.path, { version: item.version }, "trash")}>${text}</a>` : text}
      ${!version && html`<small>in ${parentOf(item.path)}</small>`}
    `;
  }
  async function remove(item) {
    const text = `${item.path} is deleted for good. This cannot be undone.`;
    if (await confirm("Delete permanently?", text, "Delete permanently", () => purge(item))) result.reload();
  }
  const buttons = (item) => html`
    <${Action} run=${() => restoreItem(item).finally(result.reload)}>Restore<//>
    ${!version && !item.firm && manages(item) && html`<${Action} class="danger" run=${() => remove(item)}>Delete permanently<//>`}
  `;
  const columns = [
    ["Name", name],
    ["Size", (item) => (isFolder(item) ? "Folder" : sizeText(item.size))],
    !version && ["Deleted", (item) => `${dateText(item.retained_at, true)} by ${item.retained_by}`],
    !version && ["Kept until", (item) => dateText(item.expires_at)],
    ["", buttons],
  ].filter(Boolean);

  function table(items) {
    const rows = version ? items.map((item) => ({ ...item, version })) : items.toSorted((a, b) => b.retained_at.localeCompare(a.retained_at));
    const empty = version ? "This folder is empty." : "The trash is empty.";
    return html`
      <${Table} label="Deleted items" columns=${columns} rows=${rows} keyOf=${(item) => item.path + item.version} empty=${empty} />
      ${rows.length > 0 && html`<p class="hint">${countText(rows.length, "item")}</p>`}
      ${!version && rows.some((item) => !item.firm) && html`<p class="hint">Items can be purged sooner if a disk or a quota fills up.</p>`}
    `;
  }
  function narrow(event) {
    event.preventDefault();
    navigate(hrefOf(cleanPath(event.target.elements.folder.value.trim()), {}, "trash"));
  }
  return html`
    <div class="page">
      <h1>${version ? html`<a href="#trash">Trash</a>: <bdi>${path}</bdi>` : "Trash"}</h1>
      ${!version && html`
        <form class="inline" onSubmit=${narrow}>
          <${Field} key=${scope} label="Deleted from this folder and its subfolders" name="folder" initial=${scope} />
          <button>Show</button>
        </form>
        <${Losses} scope=${scope} />
      `}
      <${Loaded} result=${result}>${table}<//>
      ${result.more}
    </div>
  `;
}
