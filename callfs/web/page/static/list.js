// The list of a folder's entries. Only the rows that can be seen are in the document, so that any number of them scrolls.

import { countText, dateText, get, icon, make, sizeText } from "./dom.js";
import { kindOf } from "./kinds.js";

const MARGIN = 8;
const byName = new Intl.Collator(undefined, { numeric: true, sensitivity: "base" });
const ORDERS = {
  name: (one, other) => byName.compare(one.name, other.name),
  size: (one, other) => one.size - other.size,
  mtime: (one, other) => (one.mtime < other.mtime ? -1 : one.mtime > other.mtime ? 1 : 0),
};

export class FileList {
  /** `open` is called with an entry, `chose` when the selection has changed. */
  constructor({ open, chose }) {
    this.box = get("list");
    this.rows = get("rows");
    this.open = open;
    this.chose = chose;
    this.order = "name";
    this.backwards = false;
    this.text = "";
    this.clear();
    this.box.addEventListener("scroll", () => this.drawSoon());
    this.box.addEventListener("keydown", (event) => this.pressed(event));
    this.box.addEventListener("click", (event) => this.clicked(event));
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

  /** Take over entries that are new or different, and leave out names that are gone. */
  update(changed, gone = []) {
    const names = new Set([...gone, ...changed.map((entry) => entry.name)]);
    this.entries = this.entries.filter((entry) => !names.has(entry.name)).concat(changed);
    for (const name of gone) this.selected.delete(name);
    this.arrange();
  }

  /** What is selected and still there. */
  get chosen() {
    return this.entries.filter((entry) => this.selected.has(entry.name));
  }

  sortBy(order) {
    this.backwards = this.order === order ? !this.backwards : order !== "name";
    this.order = order;
    this.arrange();
  }

  filter(text) {
    this.text = text.toLowerCase();
    this.active = 0;
    this.box.scrollTop = 0;
    this.arrange();
  }

  /** Sort and filter anew; what was active stays so. */
  arrange() {
    const active = this.shown[this.active];
    const compare = ORDERS[this.order];
    const sign = this.backwards ? -1 : 1;
    this.shown = this.entries
      .filter((entry) => entry.name.toLowerCase().includes(this.text))
      .sort((one, other) => (other.type === "directory") - (one.type === "directory") || sign * compare(one, other));
    if (active) this.active = Math.max(this.shown.indexOf(active), 0);
    for (const button of document.querySelectorAll("[data-sort]")) {
      const sorted = button.dataset.sort === this.order;
      button.dataset.order = sorted ? (this.backwards ? "down" : "up") : "";
      button.setAttribute("aria-pressed", sorted);
    }
    this.drawSoon();
  }

  drawSoon() {
    this.waiting ??= requestAnimationFrame(() => {
      this.waiting = undefined;
      this.draw();
    });
  }

  get rowHeight() {
    return parseFloat(getComputedStyle(this.box).getPropertyValue("--row"));
  }

  draw() {
    const height = this.rowHeight;
    const first = Math.max(Math.floor(this.box.scrollTop / height) - MARGIN, 0);
    const last = Math.min(first + Math.ceil(this.box.clientHeight / height) + 2 * MARGIN, this.shown.length);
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

  clicked(event) {
    const row = event.target.closest(".row");
    if (!row) return;
    const number = Number(row.dataset.number);
    if (event.shiftKey) this.selectUpTo(number);
    else if (event.ctrlKey || event.metaKey || event.target.closest(".tick")) this.toggle(number);
    else {
      this.go(number);
      this.open(this.shown[number]);
    }
  }

  pressed(event) {
    const page = Math.max(Math.floor(this.box.clientHeight / this.rowHeight) - 1, 1);
    const steps = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -Infinity, End: Infinity };
    if (event.altKey) return;
    if (event.key in steps) {
      const to = Math.min(Math.max(this.active + steps[event.key], 0), this.shown.length - 1);
      if (event.shiftKey) this.selectUpTo(to);
      else this.go(to);
    } else if (event.key === "Enter" && this.shown.length) this.open(this.shown[this.active]);
    else if (event.key === " " && this.shown.length) this.toggle(this.active);
    else if (event.key === "a" && (event.ctrlKey || event.metaKey)) this.select(this.shown);
    else if (event.key === "Escape") this.select([]);
    else return;
    event.preventDefault();
  }

  go(number) {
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
    this.go(number);
    this.chose();
  }

  selectUpTo(number) {
    const [from, to] = [this.active, number].sort((one, other) => one - other);
    for (const entry of this.shown.slice(from, to + 1)) this.selected.add(entry.name);
    this.go(number);
    this.chose();
  }

  select(entries) {
    this.selected = new Set(entries.map((entry) => entry.name));
    this.draw();
    this.chose();
  }

  /** How much there is, for the line below the list. */
  summary() {
    const all = countText(this.entries.length, "entry").replace("entrys", "entries");
    return this.text ? `${this.shown.length.toLocaleString("en")} of ${all}` : this.entries.length ? all : "This folder is empty.";
  }
}
