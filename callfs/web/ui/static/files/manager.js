// The file manager: breadcrumbs, toolbars, the listing and its panels.

import { countText, numberText, sentence } from "../common/format.js";
import { Store, useEvent, useTitle, useUpdate } from "../common/hooks.js";
import { nameOf, parentOf } from "../common/paths.js";
import { html, useLayoutEffect, useMemo, useRef, useState } from "../common/preact.js";
import { hrefOf, navigate } from "../common/router.js";
import { notifyError } from "../common/toasts.js";
import { Tool } from "../common/widgets.js";
import { share } from "../sharing/share.js";
import { DropZone, UploadButtons } from "../uploads/panel.js";
import { Details } from "./details.js";
import { edit } from "./editor.js";
import { Entries } from "./entries.js";
import { isFolder, may } from "./kinds.js";
import { Listing } from "./listing.js";
import * as operations from "./operations.js";
import { copy, move } from "./transfer.js";
import { Viewer } from "./viewer.js";

const LAYOUT_KEY = "callfs-layout";
const NOTHING = new Map();

/** The entries that wait for a destination, as `{verb, entries}`, or null. */
const pending = new Store(null);

const focusList = () => document.getElementById("list")?.focus();

function useListing(folder, search) {
  const listing = useMemo(() => new Listing(folder, search), [folder, search]);
  useEvent("change", useUpdate(), listing);
  useEvent("change", () => listing.reload(), operations.modified);
  useLayoutEffect(() => {
    listing.start();
    return () => listing.stop();
  }, [listing]);
  return listing;
}

/** Return the selection and its setter. Selected entries follow the listing, and those that vanish are dropped. */
function useSelection(listing) {
  const [state, setState] = useState({});
  const chosen = state.listing === listing ? state.chosen : NOTHING;
  const selection = useMemo(() => {
    if (!listing.sorted || !chosen.size) return chosen;
    return new Map(listing.sorted.filter((entry) => chosen.has(entry.path)).map((entry) => [entry.path, entry]));
  }, [chosen, listing.sorted]);
  return [selection, (entries) => setState({ listing, chosen: entries })];
}

function Breadcrumbs({ folder }) {
  const element = useRef();
  // On a narrow screen, the trail scrolls instead of wrapping.
  useLayoutEffect(() => void (element.current.scrollLeft = element.current.scrollWidth), [folder]);
  const paths = [folder];
  while (paths[0] !== "/") paths.unshift(parentOf(paths[0]));
  const link = (path) => html`
    <a href=${hrefOf(path)} aria-current=${path === folder ? "page" : undefined}><bdi>${nameOf(path) || "Files"}</bdi></a>
  `;
  return html`<nav id="trail" ref=${element} aria-label="Breadcrumb">${paths.map(link)}</nav>`;
}

/** Typing filters the folder, and Enter searches its subfolders too. */
function SearchBox({ listing }) {
  const { folder, search } = listing;
  const field = useRef();
  useLayoutEffect(() => void (field.current.value = search ?? ""), [listing]);
  function onInput({ target: { value } }) {
    if (!search) listing.arrange({ filter: value.trim() });
    else if (!value) navigate(hrefOf(folder));
  }
  function onSubmit(event) {
    event.preventDefault();
    navigate(hrefOf(folder, { search: field.current.value.trim() || undefined }));
  }
  return html`
    <form role="search" onSubmit=${onSubmit}>
      <input id="search" ref=${field} type="search" placeholder="Search" aria-label="Search by name" onInput=${onInput} />
    </form>
  `;
}

function Columns({ listing }) {
  const order = listing.order ?? (listing.sorted && { by: "name" });
  function column(by, text) {
    const direction = order?.by === by && (order.descending ? "down" : "up");
    const sort = () => listing.arrange({ order: { by, descending: direction ? direction === "up" : by !== "name" } });
    return html`<button data-sort=${by} data-order=${direction} aria-pressed=${Boolean(direction)} onClick=${sort}>${text}</button>`;
  }
  return html`
    <div id="columns">${column("name", "Name")}<span class="owner">Owner</span>${column("size", "Size")}${column("mtime", "Modified")}</div>
  `;
}

/** Return the actions that are permitted on all of these entries, as `{label: [icon, run]}`. */
function actionsFor(entries, listing, me, deselect) {
  const all = (action) => entries.length > 0 && entries.every((entry) => may(action, entry));
  const single = entries.length === 1 && entries[0];
  const isWholeFolder = !listing.search && !listing.isLoading && entries.length === listing.total;
  const choose = (verb) => {
    pending.set({ verb, entries: operations.outermost(entries), user: me.user });
    deselect();
  };
  const actions = {
    Download: all("read") && ["download", () => operations.download(entries, listing.folder, isWholeFolder)],
    Share: single && all("read") && ["people", () => share(single)],
    Rename: single && all("delete") && ["edit", async () => (await operations.rename(single)) && deselect()],
    Move: all("delete") && ["move", () => choose("Move")],
    Copy: all("read") && me.level !== "read" && ["copy", () => choose("Copy")],
    Delete: all("delete") && ["trash", async () => (await operations.remove(operations.outermost(entries))) && deselect()],
  };
  return Object.fromEntries(Object.entries(actions).filter(([, action]) => action));
}

const run = async (job) => job?.();
const attempt = (job) => run(job).catch(notifyError);

function DestinationBar({ verb, entries, listing }) {
  function finish() {
    pending.set(null);
    focusList();
    (verb === "Move" ? move : copy)(entries, listing.folder).catch(notifyError);
  }
  return html`
    <div class="bar chosen" role="toolbar" aria-label=${verb}>
      <strong class="prompt" role="status">Open the destination<span class="wordy">${` for ${operations.labelOf(entries)}`}</span></strong>
      ${may("create", listing.directory) && html`
        <${Tool} class="compact" icon="newFolder" label="New folder" onClick=${() => operations.newFolder(listing.folder)} />
        <button class="main" onClick=${finish}>${verb} here</button>
      `}
      <${Tool} class="compact" icon="close" label="Cancel" onClick=${() => (pending.set(null), focusList())} />
    </div>
  `;
}

function summaryOf({ isLoading, error, total, count, filter, search, sorted }) {
  if (isLoading) return `${search ? "Searching" : "Loading"}…`;
  if (error && !total) return "";
  if (search) return `${countText(total, "match", "matches")} in this folder and its subfolders`;
  if (filter) return `${numberText(count)} of ${countText(total, "item")}. Press Enter to search subfolders too.`;
  return total ? `${countText(total, "item")}${sorted ? "" : ", in byte order"}` : "This folder is empty.";
}

export function FileManager({ me, folder, query }) {
  useTitle(nameOf(folder) || "Files");
  const listing = useListing(folder, query.search);
  const [selection, select] = useSelection(listing);
  const [isGrid, setGrid] = useState(localStorage.getItem(LAYOUT_KEY) === "grid");
  const [showsDetails, setShowsDetails] = useState(false);
  const destination = pending.use()?.user === me.user && pending.value;
  const [task] = operations.running.use();
  useLayoutEffect(() => void (document.activeElement.id === "search" || query.view || focusList()), [listing]);

  const selected = [...selection.values()];
  const canCreate = !listing.search && may("create", listing.directory);
  function deselect() {
    select(NOTHING);
    focusList();
  }
  function open(entry) {
    if (isFolder(entry)) navigate(hrefOf(entry.path));
    else navigate(hrefOf(folder, { ...query, view: entry.path }), { state: { isViewer: true } });
  }
  function toggleGrid() {
    localStorage.setItem(LAYOUT_KEY, isGrid ? "list" : "grid");
    setGrid(!isGrid);
  }
  async function newFile() {
    const path = await operations.newFile(folder);
    if (path) await edit(path);
  }
  const shortcut = (label) => (entries) => attempt(actionsFor(entries, listing, me, deselect)[label]?.[1]);
  const shortcuts = {
    "/": () => document.getElementById("search").focus(),
    Backspace: () => folder === "/" || navigate(hrefOf(parentOf(folder))),
    F2: shortcut("Rename"),
    Delete: shortcut("Delete"),
  };
  const details = html`
    <${Tool} class="compact" icon="info" label="Details" aria-pressed=${showsDetails} onClick=${() => setShowsDetails(!showsDetails)} />
  `;
  const tool = ([label, [icon, job]]) => html`
    <${Tool} key=${label} icon=${icon} label=${label} class=${label === "Delete" ? "danger" : ""} onClick=${() => attempt(job)} />
  `;

  return html`
    <div id="manager">
      <h1 class="invisible">${nameOf(folder) || "Files"}</h1>
      <div class="bar"><${Breadcrumbs} folder=${folder} /><${SearchBox} listing=${listing} /></div>
      ${destination && html`<${DestinationBar} ...${destination} listing=${listing} />`}
      ${!destination && selected.length > 0 && html`
        <div class="bar chosen" role="toolbar" aria-label="Selection">
          <${Tool} class="compact" icon="close" label="Clear the selection" onClick=${deselect} />
          <strong role="status">${numberText(selected.length)}<span class="wordy">${" selected"}</span></strong>
          ${Object.entries(actionsFor(selected, listing, me, deselect)).map(tool)}
          ${selected.length === 1 && details}
        </div>
      `}
      <div class="bar" role="toolbar" aria-label="Folder" hidden=${Boolean(destination) || selected.length > 0}>
        ${canCreate && html`
          <${UploadButtons} folder=${folder} />
          <${Tool} icon="newFolder" label="New folder" onClick=${() => operations.newFolder(folder)} />
          ${["write", "manage"].includes(me.level) && html`<${Tool} icon="newFile" label="New text file" onClick=${() => attempt(newFile)} />`}
        `}
        <span class="gap" />
        <${Tool} class="compact" icon=${isGrid ? "list" : "grid"} label=${isGrid ? "List view" : "Grid view"} onClick=${toggleGrid} />
        ${details}
      </div>
      <div id="panes">
        <div id="listing">
          ${listing.error && html`<p class="problem banner" role="alert">${sentence(listing.error.message)}</p>`}
          <${Columns} listing=${listing} />
          <${Entries} ...${{ listing, isGrid, selection, shortcuts }} onSelect=${select} onOpen=${open} viewed=${query.view} />
          <p id="note" class="hint" role="status">${task?.text ?? summaryOf(listing)}</p>
        </div>
        ${showsDetails && html`
          <${Details} entry=${selected.length === 1 ? selected[0] : listing.directory} onClose=${() => (setShowsDetails(false), focusList())} />
        `}
      </div>
      <${DropZone} folder=${folder} isEnabled=${canCreate} />
      ${query.view && html`<${Viewer} listing=${listing} query=${query} />`}
    </div>
  `;
}
