// Creates, lists and revokes share links.

import { call, get, urlOf } from "../common/api.js";
import { confirm, showDialog } from "../common/dialogs.js";
import { countText, dateText, numberText } from "../common/format.js";
import { useEvent, useLoad, useTitle } from "../common/hooks.js";
import { usePages } from "../common/pages.js";
import { isWithin, parentOf } from "../common/paths.js";
import { personText } from "../common/people.js";
import { html, useState } from "../common/preact.js";
import { Action, Check, Copyable, Empty, Field, Form, Loaded, Table } from "../common/widgets.js";
import { modified } from "../files/operations.js";
import { order } from "../files/preferences.js";

const UNLIMITED = 0;
// Without write permission, a link has at most this many uses and lasts at most a day.
const MAX_USES = 10_000;
const MAX_MARKED_LINKS = 500;
const HOMES = "/home";
const DAY = 86_400;
const LIFETIMES = [[3600, "1 hour"], [DAY, "1 day"], [7 * DAY, "1 week"], [30 * DAY, "30 days"], [365 * DAY, "1 year"]];
const USES = [[UNLIMITED, "without limit"], [MAX_USES, "10,000 times"], [50, "50 times"], [5, "5 times"], [1, "once"]];
const KINDS = [["download", "view and download"], ["upload", "upload files"]];

function usesText({ kind, uses, max_uses: max }) {
  if (kind === "upload" && max !== UNLIMITED) return `${countText(uses, "file")} received, ${numberText(max - uses)} more allowed`;
  return max === UNLIMITED ? "Unlimited" : `${uses} of ${countText(max, "use")}`;
}

const purposeText = (link) => `${link.kind === "upload" ? "Uploads" : "Downloads"}${link.has_password ? ", with a password" : ""}${link.include_private ? ", including private items" : ""}`;
const expiryText = (link) => dateText(link.expires_at, true);
const targetText = (link) => link.path ?? link.deleted_path ?? (link.within ? `A hidden item in ${link.within}` : "Deleted or no longer accessible");
const stateText = (link) => (link.deleted_path ? "In the trash" : link.suspended && "Suspended");

function summary(link, entry) {
  const creator = !link.own && `By ${personText(link.created_by)}`;
  const notes = [link.path !== entry.path && targetText(link), creator, stateText(link)].filter(Boolean);
  return html`${purposeText(link)}<small>${usesText(link)}, until ${expiryText(link)}</small>${notes.length > 0 && html`<small>${notes.join(" · ")}</small>`}`;
}

const useLinks = (all, path) => usePages((cursor) => urlOf("", { all, path, cursor, limit: 1000 }, "links"), "links", [all, path]);

/** Return the set of paths that the user's links lead to. Of very many links, those that expire first count. */
export function useLinkedPaths() {
  const { data, reload } = useLoad(async (signal) => {
    const { links } = await get(urlOf("", { own: true, limit: MAX_MARKED_LINKS }, "links"), signal);
    return new Set(links.map(({ path }) => path));
  });
  useEvent("change", reload, modified);
  return data ?? new Set();
}

/** Return the address of a link. A gallery shows a folder in the order in which its owner sees it. */
function addressOf(url, { type, kind }) {
  if (type !== "directory" || kind !== "download" || order.value === "name") return url;
  return `${url}?sort=${order.value.replace("-", "")}${order.value.startsWith("-") ? "&order=desc" : ""}`;
}

async function showAddress(link) {
  const { url } = await call("POST", `links/${link.id}/address`);
  showDialog(`Link to ${link.path}`, () => html`<${Copyable} label="Link address" text=${addressOf(url, link)} copiesAtOnce />`);
}

function LinkTable({ links, columns, onRevoked, empty }) {
  async function revoke(link) {
    const text = `The link to ${link.path ?? link.deleted_path ?? "this item"} stops working. This cannot be undone.`;
    if (await confirm("Revoke this link?", text, "Revoke", () => call("DELETE", `links/${link.id}`))) onRevoked();
  }
  const buttons = (link) => html`
    ${link.own && !link.suspended && html`<${Action} run=${() => showAddress(link)}>Copy link<//>`}
    <${Action} class="danger" run=${() => revoke(link)}>Revoke<//>
  `;
  const all = [...columns, ["", buttons]];
  return html`<${Table} label="Links" columns=${all} rows=${links} keyOf=${(link) => link.id} empty=${empty} />`;
}

/** The caller's links and those into the folders that they manage, or with `all` those of every user. */
export function LinkList({ all = false }) {
  const result = useLinks(all);
  const columns = [["Item", (link) => html`${targetText(link)}${stateText(link) && html`<small>${stateText(link)}</small>`}`]];
  if (all || result.data?.some((link) => !link.own)) columns.push(["Created by", (link) => personText(link.created_by)]);
  columns.push(["Allows", purposeText], ["Uses", usesText], ["Expires", expiryText]);
  const empty = html`<${Empty} icon="link" title="No links">To send something to a person without an account, choose Share in its menu.<//>`;
  return html`
    <${Loaded} result=${result}>
      ${(links) => html`<${LinkTable} links=${links} columns=${columns} onRevoked=${result.reload} empty=${empty} />`}
    <//>
    ${result.more}
  `;
}

export function LinksPage() {
  useTitle("Links");
  return html`<div class="page"><h1>Your links</h1><${LinkList} /></div>`;
}

/** Ask before a download link serves a whole home folder. */
function confirmExtent(path, includesPrivate) {
  if (parentOf(path) !== HOMES && !(includesPrivate && isWithin(HOMES, path))) return true;
  const text = `Anyone with the link can read ${path}, including everything that is added later. To share less, create a link to a folder inside it.`;
  return confirm("Link to a whole home folder?", text, "Create link");
}

/** A form for a new link to an entry, the caller's links to it, and the links of others to and into it if the caller manages it. */
export function EntryLinks({ entry, onChanged }) {
  const [created, setCreated] = useState();
  const [kind, setKind] = useState("download");
  const result = useLinks(false, entry.path);
  const showsFolder = entry.type === "directory" && kind === "download";
  const existing = result.data?.filter((link) => link.path === entry.path || !link.own) ?? [];
  const canWrite = entry.actions.includes("write");
  const lifetimes = LIFETIMES.filter(([seconds]) => canWrite || seconds <= DAY);
  const uses = USES.filter(([count]) => canWrite || count !== UNLIMITED);

  async function create({ lifetime, count, password, includesPrivate }) {
    const terms = { path: entry.path, kind, expiry_seconds: Number(lifetime), max_uses: Number(count) };
    if (showsFolder) {
      terms.include_private = includesPrivate;
      if (!(await confirmExtent(entry.path, includesPrivate))) return;
    }
    const { url } = await call("POST", "links/generate", password ? { ...terms, password } : terms);
    setCreated(addressOf(url, { type: entry.type, kind }));
    result.reload();
    onChanged();
  }
  function onRevoked() {
    setCreated();
    result.reload();
    onChanged();
  }
  return html`
    <h3>Link</h3>
    ${created
      ? html`
          <${Copyable} label="Link address" text=${created} />
          <p class="hint" role="status">Link created. You can copy it again here or under Links.</p>
          <p><button onClick=${() => setCreated()}>Create another link</button></p>
        `
      : html`
          <${Form} label="Create link" submit=${create}>
            <p class="hint">Anyone with the link can use it without signing in.</p>
            <div class="field-row">
              ${entry.actions.includes("create") && html`<${Field} label="Others can" options=${KINDS} initial=${kind} onChange=${({ target }) => setKind(target.value)} />`}
              <${Field} label="Expires in" name="lifetime" options=${lifetimes} initial=${DAY} />
              <${Field} label="Can be used" name="count" options=${uses} />
              <${Field} label="Password" name="password" placeholder="None" autocomplete="off" maxlength="1000" />
            </div>
            ${showsFolder && html`<${Check} name="includesPrivate" label="Include my private items in this folder" />`}
          <//>
        `}
    ${existing.length > 0 && html`<${LinkTable} links=${existing} columns=${[[existing.every((link) => link.own) ? "Your links" : "Links", (link) => summary(link, entry)]]} onRevoked=${onRevoked} />`}
  `;
}
