// The trash: deleted files and folders, the latest first, and the contents of a deleted folder.

import { get, urlOf } from "../common/api.js";
import { confirm } from "../common/dialogs.js";
import { countText, dateText, durationText, numberText, sentence, sizeText } from "../common/format.js";
import { useLoad, useTitle } from "../common/hooks.js";
import { Name } from "../common/name.js";
import { isWithin, parentOf } from "../common/paths.js";
import { html, useMemo, useState } from "../common/preact.js";
import { hrefOf } from "../common/router.js";
import { notify, notifyError } from "../common/toasts.js";
import { Empty, Loaded, Table, Tool } from "../common/widgets.js";
import { pathMatcher } from "../common/words.js";
import { authorText } from "./device-names.js";
import { FileIcon } from "./file-icon.js";
import { isFolder, isPrivate } from "./kinds.js";
import { labelOf } from "./operations.js";
import { purgeAll, restoreAll } from "./trash-actions.js";

const ROWS_PER_STEP = 200;
const PAGE_SIZE = 1000;

const keyOf = (item) => item.version + item.path;

/** Load at least `wanted` items, or all of them. With `version`, they are the entries of that deleted folder. */
async function loadItems(scope, version, wanted, signal) {
  const selector = version ? { version } : { recursive: true, kind: "deleted,replaced", order: "newest" };
  const items = [];
  let cursor;
  do {
    const page = await get(urlOf(scope, { ...selector, limit: Math.min(wanted, PAGE_SIZE), cursor }, "history"), signal);
    items.push(...page.items.map((item) => ({ version, ...item })));
    cursor = page.next_cursor;
  } while (cursor && items.length < wanted);
  return { items, hasMore: Boolean(cursor) };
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
  const { data, error } = useLoad((signal) => loadLosses(scope, signal), [scope]);
  const { losses = [], isPartial } = data ?? {};
  if (error) return html`<p class="warning">Could not check whether items were purged early. ${sentence(error.message)}</p>`;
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

/** Explain an empty trash with the policy of the user's own folder. */
function EmptyTrash({ me, scope }) {
  const { data } = useLoad(async (signal) => {
    for (const folder of scope === "/" ? [`/home/${me.user}`, scope] : [scope]) {
      const policy = await get(urlOf(folder, {}, "policy"), signal).catch(() => undefined);
      if (policy) return { folder, keep: policy.effective.history.keep.value };
    }
    return {};
  }, [scope]);
  const { folder, keep } = data ?? {};
  const where = folder === "/" ? "outside the folders that have their own setting" : html`in <bdi>${folder}</bdi>`;
  return html`
    <${Empty} icon="trash" title="The trash is empty">
      ${keep > 0 && html`Items that you delete ${folder !== "/" && where} stay here for ${durationText(keep)}, so that you can restore them.`}
      ${data && folder && !keep && html`The server keeps no trash ${where}, so deleting there cannot be undone. An administrator can turn it on.`}
      ${data && !folder && "Deleted items appear here if their folder keeps a trash."}
    <//>
  `;
}

function Row({ item, isInFolder, isSelected, onToggle, onRestore, onPurge, onTakeBack }) {
  const { name, path, version, size } = item;
  const text = html`<bdi class="name">${name}</bdi>`;
  return html`
    <li>
      <label><input type="checkbox" aria-label="Select ${name}" checked=${isSelected} onChange=${onToggle} /></label>
      <${FileIcon} entry=${item} />
      <div class="what">
        ${isFolder(item) ? html`<a href=${hrefOf(path, { version }, "trash")}>${text}</a>` : text}
        <small class="origin">${isFolder(item) ? "Folder" : sizeText(size)}${isPrivate(item) && " (private)"}${!isInFolder && html` in <${Name} dir="ltr" text=${parentOf(path)} />`}</small>
        ${item.stranded && html`<small>Your file from another member's private folder</small>`}
      </div>
      <div class="when">
        ${!isInFolder && html`
          <small>${item.kind === "replaced" && "Replaced "}${dateText(item.retained_at, true)} by <bdi>${authorText(item.retained_by, item.device)}</bdi></small>
          <small>${item.firm ? "Protected" : "Kept"} until ${dateText(item.expires_at)}</small>
        `}
      </div>
      <div class="buttons">
        <button onClick=${onRestore}>Restore</button>
        ${onTakeBack && html`<button class="take-back" onClick=${onTakeBack}>Take back</button>`}
        ${onPurge && html`<${Tool} class="compact danger" icon="trash" label="Delete permanently" onClick=${onPurge} />`}
      </div>
    </li>
  `;
}

const pathOrCount = (items) => (items.length === 1 ? items[0].path : labelOf(items));

/** Say why items stay in the trash. */
function keptText(items) {
  const firm = items.filter((item) => item.firm);
  const denied = items.filter((item) => !item.firm);
  const sentences = [];
  if (firm.length) sentences.push(`Firm retention protects ${pathOrCount(firm)}.`);
  if (denied.length) sentences.push(`Only a manager can delete ${pathOrCount(denied)} permanently.`);
  return sentences.join(" ");
}

function Trash({ me, scope, version }) {
  const [text, setText] = useState("");
  const [shown, setShown] = useState(ROWS_PER_STEP);
  const [selection, setSelection] = useState(new Set());
  const [wantsAll, setWantsAll] = useState(false);
  /** The description of the action in progress. */
  const [status, setStatus] = useState("");
  const result = useLoad((signal) => loadItems(scope, version, wantsAll ? Infinity : shown, signal), []);
  const { items = [], hasMore } = result.data ?? {};
  const matches = useMemo(() => {
    const isMatch = pathMatcher(text);
    return items.filter((item) => isMatch(item.name, parentOf(item.path)));
  }, [result.data, text]);
  const selected = matches.filter((item) => selection.has(keyOf(item)));
  const isAllSelected = selected.length > 0 && selected.length === matches.length;
  // Only a selection of everything suggests that the items that are not loaded yet are included.
  const leavesOlder = isAllSelected && hasMore;

  function loadAll() {
    if (wantsAll) return;
    setWantsAll(true);
    if (hasMore !== false) result.reload();
  }
  function showMore() {
    setShown(shown + ROWS_PER_STEP);
    if (hasMore && !wantsAll) result.reload();
  }
  function toggle(item) {
    const next = new Set(selection);
    if (!next.delete(keyOf(item))) next.add(keyOf(item));
    setSelection(next);
  }
  /** Return a click handler that runs one job at a time. The job returns true if it may have changed the trash. */
  const action = (job) => async () => {
    if (status) return;
    const hasChanged = await job().catch((error) => (notifyError(error), true));
    setStatus("");
    if (hasChanged) result.reload();
  };
  const everything = async () => (setStatus("Loading…"), (await loadItems(scope, version, Infinity)).items);
  async function restoreItems(chosen, isPartial) {
    // A private folder would take the user's stranded files out of the trash, and out of reach.
    const inside = items.filter((item) => item.stranded && chosen.some((each) => isFolder(each) && isWithin(item.path, each.path)));
    await restoreAll([...new Set([...chosen, ...inside])], { isPartial, setStatus });
    return true;
  }
  async function purgeItems(chosen, title, isPartial, note) {
    const destroyed = chosen.filter((item) => item.may_purge);
    const takenBack = chosen.filter(mayTakeBack);
    const others = destroyed.filter((item) => !isOwn(item));
    const kept = keptText(chosen.filter((item) => !item.may_purge && !mayTakeBack(item)));
    if (!destroyed.length && !takenBack.length) {
      notifyError(new Error("Nothing was deleted."), [kept, note].filter(Boolean));
      return false;
    }
    const warning = [
      destroyed.length > 0 && `${pathOrCount(destroyed)} will be deleted for good, with all earlier versions.`,
      others.length > 0 && (destroyed.length > 1 ? `Other users deleted ${numberText(others.length)} of them.` : "Another user deleted it."),
      destroyed.length > 0 && "This cannot be undone.",
      takenBack.length > 0 && `You may not delete ${countText(takenBack.length, "upload")} of yours. Uploads that only you have written become private instead.`,
      kept,
      note,
    ];
    if (!(await confirm(title, warning.filter(Boolean).join(" "), destroyed.length ? "Delete permanently" : "Take back"))) return false;
    await purgeAll([...destroyed, ...takenBack], { isPartial, setStatus });
    return true;
  }
  async function takeBack(item) {
    const text = `${item.path} becomes private with its versions, so that other members can no longer read it. Its name stays visible. This works only if you wrote all of it.`;
    if (!(await confirm(`Take back ${item.name}?`, text, "Take back"))) return false;
    await purgeAll([item], { setStatus }, ["take back", "Taking back"]);
    return true;
  }
  async function empty() {
    const all = await everything();
    const own = all.filter(isOwn);
    const others = all.length - own.length;
    const note = others > 0 && `The trash keeps ${countText(others, "item")} that other users deleted, unless you select ${others > 1 ? "them" : "it"}.`;
    if (own.length) return purgeItems(own, "Empty the trash?", false, note);
    if (note) notify(note);
    return true;
  }
  async function selectEverything() {
    setWantsAll(true);
    setSelection(new Set((await everything()).map(keyOf)));
    return true;
  }

  const isOwn = (item) => item.retained_by === me.user;
  const mayPurge = !version && me.level === "manage";
  const mayTakeBack = (item) => !version && !item.stranded && item.owner === me.user && !isPrivate(item) && !item.may_purge;
  const row = (item) => html`
    <${Row}
      key=${keyOf(item)} item=${item} isInFolder=${Boolean(version)} isSelected=${selection.has(keyOf(item))}
      onToggle=${() => toggle(item)} onRestore=${action(() => restoreItems([item]))}
      onTakeBack=${mayTakeBack(item) && action(() => takeBack(item))}
      onPurge=${item.may_purge && action(() => purgeItems([item], "Delete permanently?"))}
    />
  `;
  function list() {
    if (!items.length) return version ? html`<p class="hint">This folder is empty.</p>` : html`<${EmptyTrash} me=${me} scope=${scope} />`;
    if (!matches.length) return html`<p class="hint" role="status">${hasMore ? "Searching…" : "No deleted item has such a name."}</p>`;
    const total = `${countText(matches.length, "item")}${hasMore ? " so far" : ""}`;
    return html`
      <div class="trash-bar">
        <label class="check">
          <input
            type="checkbox" aria-label="Select all" checked=${isAllSelected} indeterminate=${selected.length > 0 && !isAllSelected}
            onChange=${() => setSelection(new Set(isAllSelected ? [] : matches.map(keyOf)))}
          />
          <span role="status">${status || (selected.length ? `${numberText(selected.length)} selected` : total)}</span>
        </label>
        ${selected.length > 0 && !status && html`
          <button class="main" onClick=${action(() => restoreItems(selected, leavesOlder))}>Restore</button>
          ${mayPurge && html`<button class="danger" onClick=${action(() => purgeItems(selected, "Delete permanently?", leavesOlder))}>Delete permanently</button>`}
        `}
      </div>
      ${leavesOlder && html`<p class="hint">More items are not loaded yet. <button onClick=${action(selectEverything)}>Select those too</button></p>`}
      <ul class="trash-list" aria-label="Deleted items">${matches.slice(0, shown).map(row)}</ul>
      ${(matches.length > shown || (hasMore && !wantsAll)) && html`<p><button onClick=${showMore}>Show more</button></p>`}
    `;
  }
  return html`
    <div class="page" id="trash-page">
      <div class="heading">
        <h1>${scope === me.path && !version ? "Trash" : html`<a href="#trash">Trash</a>: <bdi>${scope}</bdi>`}</h1>
        ${mayPurge && (hasMore || items.some(isOwn)) && html`<button class="danger" aria-disabled=${Boolean(status)} onClick=${action(empty)}>Empty trash</button>`}
      </div>
      ${items.length > 0 && html`
        <input type="search" aria-label="Search the trash" placeholder="Search the trash" value=${text} onInput=${({ target }) => (setText(target.value), loadAll())} />
      `}
      ${!version && html`<${Losses} scope=${scope} />`}
      <${Loaded} result=${result}>${list}<//>
    </div>
  `;
}

export function TrashPage({ me, path, query: { version } }) {
  useTitle("Trash");
  const scope = path === "/" ? me.path : path;
  return html`<${Trash} key="${version} ${scope}" me=${me} scope=${scope} version=${version} />`;
}
