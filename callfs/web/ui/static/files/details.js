// The details panel: the attributes, tags, versions and access of one entry.

import { call, get, urlOf } from "../common/api.js";
import { showForm } from "../common/dialogs.js";
import { countText, dateText, sizeText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { nameOf } from "../common/paths.js";
import { personText } from "../common/people.js";
import { html, useLayoutEffect, useRef } from "../common/preact.js";
import { Action, Field, Loaded, Tool } from "../common/widgets.js";
import { AccessList, useAccess } from "../sharing/access.js";
import { share } from "../sharing/share.js";
import { hasThumbnail, isFolder, may } from "./kinds.js";
import { stat } from "./stat.js";
import { Thumbnail } from "./thumbnail.js";
import { Versions } from "./versions.js";

function FolderSize({ entry }) {
  const { data } = useLoad((signal) => get(urlOf(entry.path, { history: false }, "usage"), signal), [entry]);
  if (!data) return "–";
  const limit = data.quota.bytes === null ? "" : ` of ${sizeText(data.quota.bytes)}`;
  return `${sizeText(data.bytes)}${limit}, ${countText(data.files, "file")}${data.accuracy === "current" ? "" : " (still counting)"}`;
}

const Facts = ({ entry }) => html`
  <dl class="facts">
    <dt>Owner</dt><dd>${personText(entry.owner)}</dd>
    <dt>Size</dt><dd>${isFolder(entry) ? html`<${FolderSize} entry=${entry} />` : sizeText(entry.size)}</dd>
    <dt>Modified</dt><dd>${dateText(entry.mtime, true)}</dd>
    <dt>Type</dt><dd>${isFolder(entry) ? "Folder" : entry.content_type}</dd>
    <dt>Path</dt><dd>${entry.path}</dd>
  </dl>
`;

function Tags({ entry, tags, onChanged }) {
  async function set(key, value) {
    await call("PATCH", urlOf(entry.path), { tags: { [key]: value } });
    onChanged();
  }
  const fields = html`<${Field} label="Tag" name="key" required /><${Field} label="Value" name="value" placeholder="None" />`;
  const add = () => showForm("Add a tag", fields, { label: "Add", submit: ({ key, value }) => set(key.trim(), value.trim()) });
  const item = ([key, value]) => html`
    <li key=${key}>
      <span>${value ? `${key}: ${value}` : key}</span>
      ${may("write", entry) && html`<${Action} aria-label="Remove the tag ${key}" run=${() => set(key, null)}>Remove<//>`}
    </li>
  `;
  return html`
    <h3>Tags</h3>
    ${tags.length ? html`<ul class="items">${tags.map(item)}</ul>` : html`<p class="hint">No tags.</p>`}
    ${may("write", entry) && html`<button onClick=${add}>Add a tag</button>`}
  `;
}

function Sections({ entry }) {
  const attributes = useLoad((signal) => stat(entry.path, signal));
  const access = useAccess(entry.path);
  const shown = useRef(entry);
  // The listing has a new object for the entry after every change.
  useLayoutEffect(() => {
    if (shown.current !== entry) [attributes, access].forEach((result) => result.reload());
    shown.current = entry;
  }, [entry]);
  const sections = (full) => html`
    ${hasThumbnail(entry) && html`<${Thumbnail} entry=${entry} />`}
    <${Facts} entry=${full} />
    ${!isFolder(entry) && html`<${Tags} entry=${entry} tags=${full.tags} onChanged=${attributes.reload} />`}
    ${!isFolder(entry) && may("write", entry) && html`<${Versions} entry=${entry} />`}
    <h3>Access</h3>
    <${Loaded} result=${access}>${(data) => html`<${AccessList} access=${data} />`}<//>
    <button onClick=${() => share({ ...full, ...entry })}>Share</button>
  `;
  if (!may("read", entry)) return html`<p class="hint">You do not have permission to read this item.</p>`;
  return html`<${Loaded} result=${attributes}>${sections}<//>`;
}

export function Details({ entry, onClose }) {
  const panel = useRef();
  useLayoutEffect(() => panel.current.focus(), []);
  return html`
    <aside id="details" ref=${panel} aria-label="Details" tabindex="-1" onKeyDown=${({ key }) => key === "Escape" && onClose()}>
      <header>
        <h2><bdi>${entry ? nameOf(entry.path) || "Files" : "Details"}</bdi></h2>
        <${Tool} class="compact" icon="close" label="Close the details" onClick=${onClose} />
      </header>
      ${entry ? html`<${Sections} key=${entry.path} entry=${entry} />` : html`<p class="hint">Select an item to see its details.</p>`}
    </aside>
  `;
}
