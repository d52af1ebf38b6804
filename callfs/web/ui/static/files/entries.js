// Shows a listing as rows or as a grid. Only the visible entries are in the DOM.

import { dateText, shortDateText, sizeText } from "../common/format.js";
import { useUpdate } from "../common/hooks.js";
import { Icon } from "../common/icons.js";
import { below } from "../common/menu.js";
import { Name } from "../common/name.js";
import { parentOf } from "../common/paths.js";
import { personText } from "../common/people.js";
import { html, useLayoutEffect, useRef } from "../common/preact.js";
import { notifyError } from "../common/toasts.js";
import { dragSource, dropTarget } from "./dragging.js";
import { isFolder, isPrivate, may } from "./kinds.js";
import { positionIn, rememberPosition } from "./preferences.js";
import { Thumbnail } from "./thumbnail.js";

const ROW_HEIGHT = 44;
const MIN_TILE_WIDTH = 150;
const CAPTION_HEIGHT = 30;
const PLACE_HEIGHT = 16;
const EXTRA_ROWS = 2;
// Browsers limit the height of an element. Beyond this, one pixel of scrolling moves the entries further.
const MAX_HEIGHT = 15_000_000;

const Mark = ({ icon, text }) => html`<span class="mark" title=${text}><${Icon} name=${icon} /><span class="invisible">${text}</span></span>`;

function Entry({ entry, isGrid, showsFolder, hasLink }) {
  const place = showsFolder && html`<span class="place"><${Name} dir="ltr" text=${parentOf(entry.path)} /></span>`;
  const name = html`
    <span class="label" title=${entry.path}>
      <${Name} class="name" text=${entry.name} />
      ${entry.is_shared && html`<${Mark} icon="people" text="shared" />`}
      ${hasLink && html`<${Mark} icon="link" text="has a link" />`}
      ${isPrivate(entry) && !entry.is_shared && !hasLink && html`<${Mark} icon="lock" text="private" />`}
      ${!isGrid && place}
    </span>
  `;
  const tick = html`<span class="tick" title="Select" />`;
  // An option cannot contain a button. The keyboard has the menu key, and a screen reader the toolbar.
  const more = html`<span class="more" title="Actions"><${Icon} name="more" /></span>`;
  if (isGrid) return html`${tick}<${Thumbnail} entry=${entry} />${name}${place}${more}`;
  return html`
    ${tick}<${Thumbnail} entry=${entry} />${name}
    <span class="owner" title=${personText(entry.owner)}><${Name} text=${personText(entry.owner)} /></span>
    <span class="size">${isFolder(entry) ? "" : sizeText(entry.size)}</span>
    <time datetime=${entry.mtime} title=${dateText(entry.mtime, true)}>${shortDateText(entry.mtime)}</time>
    ${more}
  `;
}

/** Return the arrangement of a listing's entries in a scrolling box. */
function measure(box, listing, isGrid) {
  const { clientWidth = 0, clientHeight = 0, scrollTop = 0 } = box ?? {};
  const columns = isGrid ? Math.max(Math.floor(clientWidth / MIN_TILE_WIDTH), 2) : 1;
  const captionHeight = CAPTION_HEIGHT + (listing.isFolder ? 0 : PLACE_HEIGHT);
  const rowHeight = isGrid ? Math.round(clientWidth / columns) + captionHeight : ROW_HEIGHT;
  const fullHeight = Math.ceil(listing.count / columns) * rowHeight;
  const height = Math.min(fullHeight, MAX_HEIGHT);
  const scale = fullHeight > height ? (fullHeight - clientHeight) / (height - clientHeight) : 1;
  return { columns, rowHeight, height, scale, offset: scrollTop * scale, scrollTop, clientHeight };
}

/**
 * A list box of entries. `selection` maps paths to entries, and `linked` has the paths with a link of the user.
 * `shortcuts` maps keys to functions, which are called with the selection or else the active entry.
 * `onMenu` is called with entries and a position, and with no entries for the listing itself.
 * `viewed` is the path in the viewer, which becomes the active entry.
 */
export function Entries({ listing, isGrid, linked, selection, onSelect, onOpen, onMenu, shortcuts, viewed }) {
  const box = useRef();
  const update = useUpdate();
  // The path keeps the active entry in place when others are added or removed.
  const cursor = useRef({ index: 0 }).current;
  // The listing whose remembered position has been restored, or overruled by the user.
  const settled = useRef();
  useLayoutEffect(() => {
    const observer = new ResizeObserver(update);
    observer.observe(box.current);
    return () => observer.disconnect();
  }, []);
  useLayoutEffect(() => {
    Object.assign(cursor, { index: 0, path: undefined });
    box.current.scrollTop = 0;
    update();
  }, [listing, listing.filter, listing.order]);
  useLayoutEffect(() => {
    if (settled.current === listing || listing.isLoading) return;
    settled.current = listing;
    const position = positionIn(listing);
    if (position?.reveals) reveal(position.path);
    else if (position && !box.current.scrollTop) restore(position);
  });
  useLayoutEffect(() => void (settled.current === listing && restore(positionIn(listing) ?? {})), [isGrid]);
  useLayoutEffect(() => void (viewed && listing.indexOf(viewed) >= 0 && moveTo(listing.indexOf(viewed))), [viewed]);

  const { count } = listing;
  const { columns, rowHeight, height, offset, scrollTop, clientHeight } = measure(box.current, listing, isGrid);

  function active() {
    const found = cursor.path === undefined ? -1 : listing.indexOf(cursor.path);
    if (found >= 0) cursor.index = found;
    return Math.min(cursor.index, listing.count - 1);
  }

  function moveTo(index) {
    const layout = measure(box.current, listing, isGrid);
    const top = Math.floor(index / layout.columns) * layout.rowHeight;
    const wanted = Math.min(Math.max(layout.offset, top + layout.rowHeight - layout.clientHeight), top);
    Object.assign(cursor, { index, path: listing.at(index)?.path });
    box.current.scrollTop = wanted / layout.scale;
    remember();
    update();
  }

  /** Record the first visible entry. Unlike a number of pixels, it also holds in another view or window size. */
  function remember() {
    if (settled.current !== listing || listing.filter || !box.current.clientHeight) return;
    const layout = measure(box.current, listing, isGrid);
    rememberPosition(listing, { first: (layout.offset / layout.rowHeight) * layout.columns, path: cursor.path });
  }

  function restore({ first = 0, path }) {
    const layout = measure(box.current, listing, isGrid);
    cursor.path = path;
    box.current.scrollTop = Math.round(((first / layout.columns) * layout.rowHeight) / layout.scale);
    update();
  }

  function reveal(path) {
    const index = listing.indexOf(path);
    if (index < 0) return;
    moveTo(index);
    onSelect(new Map([[path, listing.at(index)]]));
  }

  function openMenu(entry, at) {
    onMenu(entry && selection.has(entry.path) ? [...selection.values()] : entry ? [entry] : [], at);
  }

  function onContextMenu(event) {
    event.preventDefault();
    const index = Number(event.target.closest(".entry")?.dataset.index ?? -1);
    if (index >= 0) moveTo(index);
    openMenu(index < 0 ? undefined : listing.at(index), { x: event.clientX, y: event.clientY });
  }

  function toggle(entry) {
    const changed = new Map(selection);
    if (!changed.delete(entry.path)) changed.set(entry.path, entry);
    onSelect(changed);
  }

  function selectBetween(...ends) {
    const add = (entries) => onSelect(new Map([...selection, ...entries.map((entry) => [entry.path, entry])]));
    listing.slice(Math.min(...ends), Math.max(...ends) + 1).then(add, notifyError);
  }

  function onClick(event, entry, index) {
    if (event.shiftKey) selectBetween(active(), index);
    moveTo(index);
    if (event.shiftKey) return;
    const more = event.target.closest(".more");
    // On a touch screen, there is no other way to add to a selection with one tap.
    const adds = event.ctrlKey || event.metaKey || (selection.size > 0 && event.pointerType === "touch");
    if (more) openMenu(entry, below(more));
    else if (adds || event.target.closest(".tick")) toggle(entry);
    else onOpen(entry);
  }

  function onKeyDown(event) {
    const page = Math.max(Math.floor(clientHeight / rowHeight) - 1, 1) * columns;
    const steps = { ArrowDown: columns, ArrowUp: -columns, PageDown: page, PageUp: -page, Home: -Infinity, End: Infinity };
    if (isGrid) Object.assign(steps, { ArrowRight: 1, ArrowLeft: -1 });
    const index = active();
    const entry = listing.at(index);
    if (event.altKey) return;
    if (event.key in steps && index >= 0) {
      const to = Math.min(Math.max(index + steps[event.key], 0), listing.count - 1);
      if (event.shiftKey) selectBetween(index, to);
      moveTo(to);
    } else if (event.key === "Enter" && entry) onOpen(entry);
    else if (event.key === " " && entry) toggle(entry);
    else if (event.key === "a" && (event.ctrlKey || event.metaKey)) selectBetween(0, listing.count - 1);
    else if (event.key === "ContextMenu" || (event.key === "F10" && event.shiftKey)) {
      if (entry) moveTo(index);
      openMenu(entry, below(box.current.querySelector(".active .more") ?? box.current.previousElementSibling));
    } else if (event.key === "Escape") onSelect(new Map());
    else if (event.key in shortcuts && !event.ctrlKey && !event.metaKey) {
      shortcuts[event.key](selection.size ? [...selection.values()] : entry ? [entry] : []);
    } else return;
    event.preventDefault();
  }

  const first = Math.max(Math.floor(offset / rowHeight) - EXTRA_ROWS, 0) * columns;
  const last = Math.min((Math.ceil((offset + clientHeight) / rowHeight) + EXTRA_ROWS) * columns, count);
  const activeIndex = active();
  const rows = [];
  let activeId;
  for (let index = first; index < last; index++) {
    const entry = listing.at(index);
    if (!entry) continue;
    if (index === activeIndex) activeId = `entry-${index}`;
    const style = {
      top: `${Math.floor(index / columns) * rowHeight - offset + scrollTop}px`,
      left: `${(100 * (index % columns)) / columns}%`,
      width: `${100 / columns}%`,
      height: `${rowHeight}px`,
    };
    rows.push(html`
      <div
        key=${entry.path} id="entry-${index}" class="entry ${index === activeIndex ? "active" : ""}" style=${style}
        role="option" aria-selected=${selection.has(entry.path)} aria-posinset=${index + 1} aria-setsize=${count}
        data-index=${index} onClick=${(event) => onClick(event, entry, index)}
        ...${dragSource(entry, selection)} ...${may("create", entry) && dropTarget(entry.path)}
      >
        <${Entry} entry=${entry} isGrid=${isGrid} showsFolder=${!listing.isFolder} hasLink=${linked.has(entry.path)} />
      </div>
    `);
  }
  return html`
    <div
      id="list" ref=${box} class=${isGrid ? "grid" : "rows"} tabindex="0" role="listbox" aria-label="Files"
      aria-multiselectable="true" aria-activedescendant=${activeId} onScroll=${() => (remember(), update())}
      onKeyDown=${onKeyDown} onContextMenu=${onContextMenu}
    >
      <div style=${{ height: `${height}px` }}>${rows}</div>
    </div>
  `;
}
