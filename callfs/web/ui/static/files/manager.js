// The file manager: the toolbars, the listing and its panels. It also shows search results and recent files.

import { countText, numberText, sentence } from "../common/format.js";
import { useEvent, useMedia, useTitle, useUpdate } from "../common/hooks.js";
import { perform, showMenu, Tools } from "../common/menu.js";
import { html, useLayoutEffect, useMemo, useState } from "../common/preact.js";
import { hrefOf, navigate } from "../common/router.js";
import { notifyError } from "../common/toasts.js";
import { Empty, Tool } from "../common/widgets.js";
import { useLinkedPaths } from "../sharing/links.js";
import { UploadInputs } from "../uploads/panel.js";
import { entryActions, folderActions, pending } from "./actions.js";
import { Breadcrumbs, trailTo } from "./breadcrumbs.js";
import { Details } from "./details.js";
import { Entries } from "./entries.js";
import { Columns, OtherHomes, SearchBox, SearchScope } from "./header.js";
import { isFolder, may } from "./kinds.js";
import { keyOf, Listing } from "./listing.js";
import * as operations from "./operations.js";
import { FolderCards } from "./places.js";
import { layout, order, systemFiles } from "./preferences.js";
import { copy, move } from "./transfer.js";
import { Viewer } from "./viewer.js";

const NOTHING = new Map();
// The actions that keep their own button on a narrow screen.
const NARROW_ENTRY_ACTIONS = ["download", "share", "delete"];
const NARROW_FOLDER_ACTIONS = ["uploadFiles", "newFolder", "share", "layout"];
const MAX_CARDS = 6;

const focusList = () => document.getElementById("list")?.focus();

function useListing(source) {
  const listing = useMemo(() => new Listing(source), [keyOf(source), source.showsSystemFiles]);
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

function DestinationBar({ isMove, entries, listing }) {
  const verb = isMove ? "Move" : "Copy";
  function finish() {
    pending.set(null);
    focusList();
    (isMove ? move : copy)(entries, listing.folder).catch(notifyError);
  }
  return html`
    <div class="bar chosen" role="toolbar" aria-label=${verb}>
      <strong class="prompt" role="status">Open the destination for <bdi>${operations.labelOf(entries)}</bdi></strong>
      ${may("create", listing.directory) && html`
        <${Tool} icon="newFolder" label="New folder" onClick=${() => operations.newFolder(listing.folder)} />
        <button class="main" onClick=${finish}>${verb} here</button>
      `}
      <${Tool} icon="close" label="Cancel" onClick=${() => (pending.set(null), focusList())} />
    </div>
  `;
}

function summaryOf({ isLoading, total, count, filter, search, isIncomplete }) {
  if (isLoading) return `${search ? "Searching" : "Loading"}…`;
  if (!total) return "";
  if (search) return countText(total, "match", "matches");
  if (filter) return `${numberText(count)} of ${countText(total, "item")}. Press Enter to search everywhere.`;
  return `${countText(total, "item")}${isIncomplete ? ". Older changes are not listed." : ""}`;
}

/** Says that a long listing is in the server's order, and offers the user's. */
function Unsorted({ listing }) {
  return !listing.sorted && !listing.isLoading && listing.total > 0 && html`
    <div class="banner" id="unsorted">
      <span>This list is too long to sort automatically, so 10 comes before 2, and Z before a.</span>
      <button onClick=${() => listing.arrange({ order: order.value })}>Sort anyway</button>
    </div>
  `;
}

function SystemFiles({ listing: { systemCount } }) {
  const isShown = systemFiles.value === "shown";
  return systemCount > 0 && html`
    <button onClick=${() => systemFiles.set(isShown ? "hidden" : "shown")}>${isShown ? "Hide" : "Show"} ${countText(systemCount, "system file")}</button>
  `;
}

/** Explains a listing without entries, and says what to do next. */
function NoEntries({ listing, me, places }) {
  const { search, filter, folder, directory } = listing;
  if (filter) return html`<${Empty} icon="search" title="No names match here">Press Enter to search everywhere.<//>`;
  if (search) return html`<${Empty} icon="search" title="No names match">Try fewer or shorter words. The search does not look inside files or in the trash.<//>`;
  if (listing.isRecent) return html`<${Empty} icon="clock" title="No recent files">Files appear here when you or others add or change them.<//>`;
  const shared = folder === places.home ? places.shared.slice(0, MAX_CARDS) : [];
  const hint = matchMedia("(pointer: fine)").matches ? "Drop files here, or choose Upload files." : "Choose Upload files to add photos and documents.";
  return html`
    <${Empty} icon="folder" title="This folder is empty">${may("create", directory) && hint}<//>
    ${shared.length > 0 && html`<h2>Shared with you</h2><${FolderCards} folders=${shared} me=${me} />`}
  `;
}

export function FileManager({ me, places, page, folder, query }) {
  const isRecent = page === "recent";
  const listing = useListing({
    folder: isRecent || (query.search && !query.here) ? me.path : folder,
    search: query.search,
    isRecent,
    // A key that is limited to a folder was made to see that folder.
    otherHomes: isRecent && (Boolean(query.homes) || me.path !== "/"),
    showsSystemFiles: systemFiles.use() === "shown",
  });
  const trail = isRecent ? [{ label: "Recent", href: "#recent" }] : trailTo(folder, places);
  const steps = query.search ? [trail.at(-1), { label: "Search results", href: hrefOf(folder, query) }] : trail;
  const title = steps.at(-1).label;
  useTitle(title);
  const [selection, select] = useSelection(listing);
  const linked = useLinkedPaths();
  const isGrid = layout.use() === "grid";
  const [isPhone, isNarrow] = [useMedia("(max-width: 44rem)"), useMedia("(max-width: 60rem)")];
  const [showsDetails, setShowsDetails] = useState(false);
  const destination = pending.use()?.user === me.user && pending.value;
  const [task] = operations.running.use();
  useLayoutEffect(() => void (document.activeElement.id === "search" || query.view || focusList()), [listing]);

  const selected = [...selection.values()];
  function deselect() {
    select(NOTHING);
    focusList();
  }
  function open(entry) {
    if (isFolder(entry)) navigate(hrefOf(entry.path));
    else navigate(hrefOf(folder, { ...query, view: entry.path }, page), { state: { isViewer: true } });
  }
  const context = { listing, me, deselect, details: { isShown: showsDetails, toggle: () => setShowsDetails(!showsDetails) } };
  function openMenu(entries, at) {
    function toggle(entry) {
      select(entry ? new Map([[entry.path, entry]]) : NOTHING);
      setShowsDetails(true);
    }
    const ofMenu = { ...context, details: { toggle } };
    if (entries.length) showMenu(operations.labelOf(entries), entryActions(entries, ofMenu), at);
    else showMenu(title, folderActions(ofMenu), at);
  }
  const shortcut = (id) => (entries) => perform(entryActions(entries, context).find((action) => action.id === id));
  const shortcuts = {
    "/": () => document.getElementById("search").focus(),
    Backspace: () => steps.length > 1 && navigate(steps.at(-2).href),
    F2: shortcut("rename"),
    Delete: shortcut("delete"),
  };
  const isEmpty = !listing.count && !listing.isLoading && !listing.error;
  const detailed = selected.length === 1 ? selected[0] : listing.directory;

  return html`
    <div id="manager">
      <h1 class="invisible">${title}</h1>
      <div class="bar">
        <${Breadcrumbs} steps=${steps} isNarrow=${isPhone} />
        <${SearchBox} listing=${listing} folder=${isRecent ? places.home : folder} query=${query} />
      </div>
      ${destination && html`<${DestinationBar} ...${destination} listing=${listing} />`}
      ${!destination && selected.length > 0 && html`
        <div class="bar chosen" role="toolbar" aria-label="Selection">
          <${Tool} class="compact" icon="close" label="Clear the selection" onClick=${deselect} />
          <strong role="status">${numberText(selected.length)}<span class="wordy">${" selected"}</span></strong>
          <${Tools} title=${operations.labelOf(selected)} actions=${entryActions(selected, context)} visible=${isNarrow && NARROW_ENTRY_ACTIONS} />
        </div>
      `}
      <div class="bar" role="toolbar" aria-label="Folder" hidden=${Boolean(destination) || selected.length > 0}>
        ${query.search && folder !== me.path && html`<${SearchScope} folder=${folder} label=${steps[0].label} query=${query} />`}
        ${isRecent && me.is_admin && html`<${OtherHomes} isShown=${listing.otherHomes} />`}
        <${Tools} title=${title} actions=${folderActions(context)} visible=${isNarrow && NARROW_FOLDER_ACTIONS} />
      </div>
      <div id="panes">
        <div id="listing">
          ${listing.error && html`<p class="problem banner" role="alert">${sentence(listing.error.message)}</p>`}
          <${Unsorted} listing=${listing} />
          <${Columns} listing=${listing} selection=${selection} onSelect=${select} hasHeadings=${!isGrid && !isNarrow} />
          ${isEmpty && html`<div id="no-entries"><${NoEntries} ...${{ listing, me, places }} /></div>`}
          <${Entries} ...${{ listing, isGrid, linked, selection, shortcuts }} onSelect=${select} onOpen=${open} onMenu=${openMenu} viewed=${query.view} />
          <footer class="hint"><p id="note" role="status">${task?.text ?? summaryOf(listing)}</p><${SystemFiles} listing=${listing} /></footer>
        </div>
        ${showsDetails && html`<${Details} entry=${detailed} onClose=${() => (setShowsDetails(false), focusList())} />`}
      </div>
      <${UploadInputs} folder=${folder} isEnabled=${may("create", listing.directory)} />
      ${query.view && html`<${Viewer} listing=${listing} query=${query} />`}
    </div>
  `;
}
