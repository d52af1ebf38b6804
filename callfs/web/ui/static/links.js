// Creates, lists and revokes share links.

import { request, urlOf } from "./api.js";
import { showDialog } from "./dialogs.js";
import { countText, dateText, make } from "./dom.js";

const UNLIMITED = 0;
// The most that a user without write permission can choose.
const MAX_USES = 10_000;
const DAY = 86_400;
const LIFETIMES = [["1 hour", 3600], ["8 hours", 28_800], ["1 day", DAY], ["1 week", 7 * DAY], ["30 days", 30 * DAY], ["1 year", 365 * DAY]];
const USES = [["once", 1], ["5 times", 5], ["50 times", 50], ["10,000 times", MAX_USES], ["any number of times", UNLIMITED]];

function choice(label, options, value) {
  const select = make("select", {}, ...options.map(([text, each]) => new Option(text, each)));
  select.value = value;
  return { select, row: make("label", {}, make("span", {}, label), select) };
}

/** Prompt for a link's options, then create and show it. */
export async function shareEntry(entry) {
  const isFolder = entry.type === "directory";
  const kind = choice("Others can", [["download", "download"], ["upload files", "upload"]], "download");
  const lifetime = choice("Expires in", LIFETIMES, DAY);
  const uses = choice("Can be used", USES, 1);
  const password = make("input", { type: "text", placeholder: "none", autocomplete: "off", spellcheck: false, maxLength: 1000 });
  const passwordRow = make("label", {}, make("span", {}, "Password"), password);
  kind.select.onchange = () => (uses.select.value = kind.select.value === "upload" ? MAX_USES : 1);
  const rows = [isFolder ? kind.row : "", lifetime.row, uses.row, passwordRow].filter(Boolean);
  const fields = make("div", { className: "fields" }, ...rows);
  const details = make("p", {}, "Anyone with the link can use it without signing in.");
  const rule = make("p", { className: "hint" }, "More than a day, or any number of uses, requires permission to change the item.");
  if (!(await showDialog(`Share ${entry.name}`, [details, fields, rule], [["Create link", "yes"]]))) return;
  const payload = { path: entry.path, expiry_seconds: Number(lifetime.select.value), max_uses: Number(uses.select.value) };
  if (isFolder) payload.kind = kind.select.value;
  if (password.value) payload.password = password.value;
  const link = await (await request("POST", urlOf("/generate", {}, "links"), { json: payload })).json();
  const field = make("input", { value: link.url, readOnly: true, "aria-label": "Link" });
  field.onfocus = () => field.select();
  if (await showDialog("Link created", [field], [["Copy", "copy"]], "Close")) await copy(link.url);
}

async function copy(text) {
  // The clipboard API is available only over HTTPS.
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  const field = make("textarea", { value: text });
  document.body.append(field);
  field.select();
  document.execCommand("copy");
  field.remove();
}

/** List the usable links, each with a Revoke button. */
export async function showLinks() {
  const { links } = await (await request("GET", urlOf("", {}, "links"))).json();
  const list = make("ul", { className: "links" }, ...links.map(rowOf));
  const none = make("p", {}, "No links. Select a file or folder, then choose Share.");
  await showDialog("Your links", [links.length ? list : none], [], "Close");
}

function rowOf(link) {
  const row = make("li");
  const revoke = make("button", { type: "button", className: "danger" }, "Revoke");
  revoke.onclick = async () => {
    revoke.disabled = true;
    try {
      await request("DELETE", urlOf(`/${link.id}`, {}, "links"));
      row.remove();
    } catch (error) {
      revoke.replaceWith(make("span", { role: "alert" }, error.message));
    }
  };
  const details = [link.kind === "upload" ? "for uploads" : "for downloads", usesText(link)];
  if (link.has_password) details.push("with a password");
  details.push(`until ${dateText(link.expires_at, true)}`);
  row.append(make("div", {}, make("strong", {}, link.path ?? "No longer accessible to you"), make("small", {}, details.join(" · "))), revoke);
  return row;
}

function usesText({ uses, max_uses: max }) {
  if (max === UNLIMITED) return "unlimited uses";
  if (!uses) return "not used yet";
  return `used ${max === MAX_USES ? countText(uses, "time") : `${uses} of ${max} times`}`;
}
