// Prompts, confirmations and file previews.

import { request, urlOf } from "./api.js";
import { get, make, sizeText } from "./dom.js";
import { kindOf } from "./kinds.js";

const MAX_TEXT_BYTES = 2_000_000;
const MAX_PDF_BYTES = 64 * 1024 * 1024;

/** Run `job` when a dialog closes. The event is asynchronous, so ignore it if the dialog has reopened. */
function whenClosed(dialog, job) {
  dialog.onclose = () => {
    if (!dialog.open) job();
  };
}

let resolveDialog;

/**
 * Show a dialog and resolve to the value of the chosen button, or null.
 * `buttons` are `[text, value, class]`. The last one is the default. `dismiss` labels the button that chooses none.
 */
export function showDialog(title, content, buttons, dismiss = "Cancel") {
  const dialog = get("ask");
  // The previous dialog may still be waiting for its close event, and its result is about to be cleared.
  resolveDialog?.();
  dialog.querySelector("h2").textContent = title;
  dialog.querySelector("div").replaceChildren(...content);
  dialog.querySelector(".buttons").replaceChildren(
    make("button", { value: "", formNoValidate: true }, dismiss),
    ...buttons.map(([text, value, className = "main"]) => make("button", { value, className }, text)),
  );
  // Enter in a field triggers the default button, not the first one in the form.
  dialog.onkeydown = (event) => {
    if (event.key === "Enter" && event.target.tagName === "INPUT") {
      event.preventDefault();
      dialog.querySelector(".buttons button:last-child").click();
    }
  };
  dialog.returnValue = "";
  dialog.showModal();
  (dialog.querySelector("input, select, button.main") ?? dialog.querySelector("button")).focus();
  return new Promise((resolve) => {
    resolveDialog = () => resolve(dialog.returnValue || null);
    whenClosed(dialog, resolveDialog);
  });
}

/** Prompt for a name. Return null if canceled. */
export async function askName(title, button, name = "") {
  const field = make("input", { value: name, required: true, "aria-label": "Name", spellcheck: false });
  field.onfocus = () => field.setSelectionRange(0, name.lastIndexOf(".") > 0 ? name.lastIndexOf(".") : name.length);
  const answer = await showDialog(title, [field], [[button, "yes"]]);
  return answer && field.value.trim();
}

let viewed;

/** Preview a file. `next(step)` returns the next or previous file. */
export async function view(entry, next) {
  const dialog = get("view");
  const container = dialog.querySelector("div");
  viewed = entry;
  dialog.querySelector("h2").textContent = entry.name;
  const download = dialog.querySelector("a");
  download.href = urlOf(entry.path, { download: true });
  dialog.querySelector("button").onclick = () => dialog.close();
  whenClosed(dialog, () => container.replaceChildren());
  dialog.onkeydown = (event) => {
    const step = { ArrowRight: 1, ArrowLeft: -1 }[event.key];
    const other = step && !/^(VIDEO|AUDIO|PRE)$/.test(event.target.tagName) && next(step);
    if (other) view(other, (more) => next(step + more));
  };
  container.replaceChildren(make("p", {}, "Loading…"));
  if (!dialog.open) dialog.showModal();
  const content = await contentOf(entry).catch((error) => make("p", { role: "alert" }, error.message));
  // The user may have switched files or closed the dialog by now.
  if (viewed === entry && dialog.open) container.replaceChildren(content);
}

async function contentOf(entry) {
  const url = urlOf(entry.path);
  const kind = kindOf(entry).view;
  if (kind === "image") return make("img", { src: url, alt: entry.name });
  if (kind === "film") return make("video", { src: url, controls: true, autoplay: true });
  if (kind === "sound") return make("audio", { src: url, controls: true, autoplay: true });
  if (kind === "text" && entry.size <= MAX_TEXT_BYTES) {
    return make("pre", { tabIndex: 0 }, await (await request("GET", url)).text());
  }
  if (kind === "pdf" && entry.size <= MAX_PDF_BYTES) {
    // Stored content cannot be framed, but a local copy can.
    const bytes = await (await request("GET", url)).arrayBuffer();
    const blobUrl = URL.createObjectURL(new Blob([bytes], { type: "application/pdf" }));
    const frame = make("iframe", { src: blobUrl, title: entry.name });
    get("view").addEventListener("close", () => URL.revokeObjectURL(blobUrl), { once: true });
    return frame;
  }
  const message = `${entry.content_type}, ${sizeText(entry.size)}. No preview is available.`;
  return make("p", {}, kind === "pdf" ? make("a", { href: url, target: "_blank" }, "Open in a new tab") : message);
}
