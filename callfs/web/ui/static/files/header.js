// The search box, and the row above the entries that selects and sorts them.

import { Icon } from "../common/icons.js";
import { MenuButton } from "../common/menu.js";
import { Name } from "../common/name.js";
import { html, useLayoutEffect, useRef } from "../common/preact.js";
import { hrefOf, navigate } from "../common/router.js";
import { notifyError } from "../common/toasts.js";
import { ORDERS, order as preferredOrder } from "./preferences.js";

/** Typing filters the listing, and Enter searches everything. `folder` is where the search leads back to. */
export function SearchBox({ listing, folder, query }) {
  const { search } = listing;
  const field = useRef();
  useLayoutEffect(() => void (field.current.value = search ?? ""), [listing]);
  function onInput({ target: { value } }) {
    if (!search) listing.arrange({ filter: value.trim() });
    else if (!value) navigate(hrefOf(folder));
  }
  function onSubmit(event) {
    event.preventDefault();
    const text = field.current.value.trim();
    navigate(hrefOf(folder, text ? { search: text, here: query.here } : {}));
  }
  return html`
    <form role="search" onSubmit=${onSubmit}>
      <${Icon} name="search" />
      <input id="search" ref=${field} type="search" placeholder="Search" aria-label="Search by name" onInput=${onInput} />
    </form>
  `;
}

/** Chooses between a search of everything and a search below a folder. */
export function SearchScope({ folder, label, query: { search, here } }) {
  const choice = (text, isHere) => html`
    <button class="chip" aria-pressed=${isHere === Boolean(here)} onClick=${() => navigate(hrefOf(folder, { search, here: isHere ? 1 : undefined }), { replace: true })}>
      ${text}
    </button>
  `;
  return html`${choice("Everywhere", false)}${choice(html`In <${Name} text=${label} />`, true)}`;
}

/** Lets an administrator add the private files in other users' homes to the recent files. */
export function OtherHomes({ isShown }) {
  const toggle = () => navigate(hrefOf("/", { homes: isShown ? undefined : 1 }, "recent"), { replace: true });
  return html`<button class="chip" aria-pressed=${isShown} onClick=${toggle}>Other users' homes</button>`;
}

/** Column headings for a wide list, and a menu of orders otherwise. */
export function Columns({ listing, selection, onSelect, hasHeadings }) {
  const current = listing.shownOrder;
  function sort(order) {
    if (!listing.isRecent) preferredOrder.set(order);
    listing.arrange({ order });
  }
  function column(by, text) {
    const direction = current?.replace("-", "") === by && (current === by ? "up" : "down");
    const isDescending = direction ? direction === "up" : by !== "name";
    return html`
      <button data-sort=${by} data-order=${direction} aria-pressed=${Boolean(direction)} onClick=${() => sort(isDescending ? `-${by}` : by)}>${text}</button>
    `;
  }
  const orders = Object.entries(ORDERS).map(([order, label]) => ({ label, isChecked: order === current, run: () => sort(order) }));
  const isAll = selection.size > 0 && selection.size >= listing.count;
  function toggleAll() {
    if (isAll) return onSelect(new Map());
    listing.slice(0, listing.count).then((entries) => onSelect(new Map(entries.map((entry) => [entry.path, entry]))), notifyError);
  }
  return html`
    <div id="columns" class=${hasHeadings ? "headings" : ""} hidden=${!listing.count}>
      <label title="Select all">
        <input type="checkbox" checked=${isAll} indeterminate=${selection.size > 0 && !isAll} onChange=${toggleAll} />
        <span class=${hasHeadings ? "invisible" : ""}>Select all</span>
      </label>
      ${hasHeadings
        ? html`${column("name", "Name")}<span class="owner">Owner</span>${column("size", "Size")}${column("mtime", "Modified")}`
        : html`<${MenuButton} id="sort" icon="sort" label=${ORDERS[current] ?? "Sort"} title="Sort by" actions=${orders} />`}
    </div>
  `;
}
