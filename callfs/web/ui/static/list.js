// The list of a folder's entries. Only the visible rows are in the DOM, so lists of any length scroll smoothly.

import { countText, dateText, get, icon, make, sizeText } from "./dom.js";
import { kindOf } from "./kinds.js";

const OVERSCAN = 8;
const byName = new Intl.Collator(undefined, { numeric: true, sensitivity: "base" });
const ORDERS = {
  name: (a, b) => byName.compare(a.name, b.name),
  size: (a, b) => a.size - b.size,
  mtime: (a, b) => (a.mtime < b.mtime ? -1 : a.mtime > b.mtime ? 1 : 0),
};

export class FileList {
  /** `open` is called with the entry to open, and `onSelect` when the selection changes. */
  constructor({ open, onSelect }) {
    this.box = get("list");
    this.rows = get("rows");
    this.open = open;
    this.onSelect = onSelect;
    this.order = "name";
    this.descending = false;
    this.text = "";
    this.clear();
    this.box.addEventListener("scroll", () => this.drawSoon());
    this.box.addEventListener("keydown", (event) => this.onKeyDown(event));
    this.box.addEventListener("click", (event) => this.onClick(event));
    new ResizeObserver(() => this.drawSoon()).observe(this.box);
    for (const button of document.querySelectorAll("[data-sort]")) {
      button.addEventListener("click", () => this.sortBy(button.dataset.sort));
    }
  }

  clear() {
    this.entries = [];
    this.shown = [];
    this.selected = new Set();
    this.active = 0;
    this.box.scrollTop = 0;
    this.arrange();
  }

  /** Add or replace the changed entries, and drop the removed names. */
  update(changed, removed = []) {
    const names = new Set([...removed, ...changed.map((entry) => entry.name)]);
    this.entries = this.entries.filter((entry) => !names.has(entry.name)).concat(changed);
    for (const name of removed) this.selected.delete(name);
    this.arrange();
  }

  /** The selected entries that still exist. */
  get selection() {
    return this.entries.filter((entry) => this.selected.has(entry.name));
  }

  sortBy(order) {
    this.descending = this.order === order ? !this.descending : order !== "name";
    this.order = order;
    this.arrange();
  }

  filter(text) {
    this.text = text.toLowerCase();
    this.active = 0;
    this.box.scrollTop = 0;
    this.arrange();
  }

  /** Sort and filter again, keeping the active entry. */
  arrange() {
    const active = this.shown[this.active];
    const compare = ORDERS[this.order];
    const sign = this.descending ? -1 : 1;
    this.shown = this.entries
      .filter((entry) => entry.name.toLowerCase().includes(this.text))
      .sort((a, b) => (b.type === "directory") - (a.type === "directory") || sign * compare(a, b));
    if (active) this.active = Math.max(this.shown.indexOf(active), 0);
    for (const button of document.querySelectorAll("[data-sort]")) {
      const sorted = button.dataset.sort === this.order;
      button.dataset.order = sorted ? (this.descending ? "down" : "up") : "";
      button.setAttribute("aria-pressed", sorted);
    }
    this.drawSoon();
  }

  drawSoon() {
    this.frame ??= requestAnimationFrame(() => {
      this.frame = undefined;
      this.draw();
    });
  }

  get rowHeight() {
    return parseFloat(getComputedStyle(this.box).getPropertyValue("--row"));
  }

  draw() {
    const height = this.rowHeight;
    const first = Math.max(Math.floor(this.box.scrollTop / height) - OVERSCAN, 0);
    const last = Math.min(first + Math.ceil(this.box.clientHeight / height) + 2 * OVERSCAN, this.shown.length);
    this.rows.style.height = `${this.shown.length * height}px`;
    this.rows.replaceChildren(
      ...this.shown.slice(first, last).map((entry, number) => this.row(entry, first + number, height)),
    );
    this.box.setAttribute("aria-activedescendant", this.shown.length ? `row-${this.active}` : "");
  }

  row(entry, number, height) {
    const folder = entry.type === "directory";
    const size = folder ? "" : sizeText(entry.size);
    const row = make(
      "div",
      {
        id: `row-${number}`,
        role: "option",
        className: number === this.active ? "row active" : "row",
        "aria-selected": this.selected.has(entry.name),
        "aria-posinset": number + 1,
        "aria-setsize": this.shown.length,
      },
      make("span", { className: "tick", title: "Select" }),
      icon(folder ? "folder" : kindOf(entry).icon),
      make("span", { className: "name", title: entry.name }, entry.name),
      make("span", { className: "size" }, size),
      make("time", { dateTime: entry.mtime, title: dateText(entry.mtime, true) }, dateText(entry.mtime)),
    );
    row.style.top = `${number * height}px`;
    row.dataset.number = number;
    return row;
  }

  onClick(event) {
    const row = event.target.closest(".row");
    if (!row) return;
    const number = Number(row.dataset.number);
    if (event.shiftKey) this.selectUpTo(number);
    else if (event.ctrlKey || event.metaKey || event.target.closest(".tick")) this.toggle(number);
    else {
      this.moveTo(number);
      this.open(this.shown[number]);
    }
  }

  onKeyDown(event) {
    const page = Math.max(Math.floor(this.box.clientHeight / this.rowHeight) - 1, 1);
    const steps = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -Infinity, End: Infinity };
    if (event.altKey) return;
    if (event.key in steps) {
      const to = Math.min(Math.max(this.active + steps[event.key], 0), this.shown.length - 1);
      if (event.shiftKey) this.selectUpTo(to);
      else this.moveTo(to);
    } else if (event.key === "Enter" && this.shown.length) this.open(this.shown[this.active]);
    else if (event.key === " " && this.shown.length) this.toggle(this.active);
    else if (event.key === "a" && (event.ctrlKey || event.metaKey)) this.select(this.shown);
    else if (event.key === "Escape") this.select([]);
    else return;
    event.preventDefault();
  }

  moveTo(number) {
    const height = this.rowHeight;
    this.active = Math.max(number, 0);
    const top = this.active * height;
    if (top < this.box.scrollTop) this.box.scrollTop = top;
    const over = top + height - this.box.clientHeight;
    if (over > this.box.scrollTop) this.box.scrollTop = over;
    this.draw();
  }

  toggle(number) {
    const { name } = this.shown[number];
    if (!this.selected.delete(name)) this.selected.add(name);
    this.moveTo(number);
    this.onSelect();
  }

  selectUpTo(number) {
    const [from, to] = [this.active, number].sort((a, b) => a - b);
    for (const entry of this.shown.slice(from, to + 1)) this.selected.add(entry.name);
    this.moveTo(number);
    this.onSelect();
  }

  select(entries) {
    this.selected = new Set(entries.map((entry) => entry.name));
    this.draw();
    this.onSelect();
  }

  /** Return the entry count for the status line. */
  summary() {
    const all = countText(this.entries.length, "entry").replace("entrys", "entries");
    return this.text ? `${this.shown.length.toLocaleString("en")} of ${all}` : this.entries.length ? all : "This folder is empty.";
  }
}
