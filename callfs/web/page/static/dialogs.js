// Questions, and a look at a file where it is.

import { ask as send, urlOf } from "./api.js";
import { get, make, sizeText } from "./dom.js";
import { kindOf } from "./kinds.js";

const MOST_TEXT_BYTES = 2_000_000;
const MOST_PDF_BYTES = 64 * 1024 * 1024;

/** Run `job` when a dialog is closed. The event comes late, and means nothing once the dialog is open again. */
function whenClosed(dialog, job) {
  dialog.onclose = () => {
    if (!dialog.open) job();
  };
}

let settleQuestion;

/**
 * Ask something; what the answer's button stands for, or null.
 * `buttons` are `[text, value, class]`; the last one is the ordinary one.
 */
export function question(title, content, buttons) {
  const dialog = get("ask");
  // The question before may still wait for its event, and its answer is about to be cleared.
  settleQuestion?.();
  dialog.querySelector("h2").textContent = title;
  dialog.querySelector("div").replaceChildren(...content);
  dialog.querySelector(".buttons").replaceChildren(
    make("button", { value: "", formNoValidate: true }, buttons.length ? "Cancel" : "Close"),
    ...buttons.map(([text, value, className = "main"]) => make("button", { value, className }, text)),
  );
  // Enter in a field means the ordinary button, not the first one in the form.
  dialog.onkeydown = (event) => {
    if (event.key === "Enter" && event.target.tagName === "INPUT") {
      event.preventDefault();
      dialog.querySelector(".buttons button:last-child").click();
    }
  };
  dialog.returnValue = "";
  dialog.showModal();
  (dialog.querySelector("input, select, button.main") ?? dialog.querySelector("button")).focus();
  return new Promise((done) => {
    settleQuestion = () => done(dialog.returnValue || null);
    whenClosed(dialog, settleQuestion);
  });
}

/** Ask for a name; null if there is none. */
export async function askName(title, button, name = "") {
  const field = make("input", { value: name, required: true, "aria-label": "Name", spellcheck: false });
  field.onfocus = () => field.setSelectionRange(0, name.lastIndexOf(".") > 0 ? name.lastIndexOf(".") : name.length);
  const answer = await question(title, [field], [[button, "yes"]]);
  return answer && field.value.trim();
}

let viewed;

/** Show a file; `next(step)` gives the one after or before it. */
export async function view(entry, next) {
  const dialog = get("view");
  const place = dialog.querySelector("div");
  viewed = entry;
  dialog.querySelector("h2").textContent = entry.name;
  const download = dialog.querySelector("a");
  download.href = urlOf(entry.path, { download: true });
  dialog.querySelector("button").onclick = () => dialog.close();
  whenClosed(dialog, () => place.replaceChildren());
  dialog.onkeydown = (event) => {
    const step = { ArrowRight: 1, ArrowLeft: -1 }[event.key];
    const other = step && !/^(VIDEO|AUDIO|PRE)$/.test(event.target.tagName) && next(step);
    if (other) view(other, (more) => next(step + more));
  };
  place.replaceChildren(make("p", {}, "Loading…"));
  if (!dialog.open) dialog.showModal();
  const content = await contentOf(entry).catch((error) => make("p", { role: "alert" }, error.message));
  // Meanwhile another file may have been asked for, or none any more.
  if (viewed === entry && dialog.open) place.replaceChildren(content);
}

async function contentOf(entry) {
  const url = urlOf(entry.path);
  const kind = kindOf(entry).view;
  if (kind === "image") return make("img", { src: url, alt: entry.name });
  if (kind === "film") return make("video", { src: url, controls: true, autoplay: true });
  if (kind === "sound") return make("audio", { src: url, controls: true, autoplay: true });
  if (kind === "text" && entry.size <= MOST_TEXT_BYTES) {
    return make("pre", { tabIndex: 0 }, await (await send("GET", url)).text());
  }
  if (kind === "pdf" && entry.size <= MOST_PDF_BYTES) {
    // Stored content can't be framed, but a copy that the page has can.
    const bytes = await (await send("GET", url)).arrayBuffer();
    const copied = URL.createObjectURL(new Blob([bytes], { type: "application/pdf" }));
    const frame = make("iframe", { src: copied, title: entry.name });
    get("view").addEventListener("close", () => URL.revokeObjectURL(copied), { once: true });
    return frame;
  }
  const about = `${entry.content_type}, ${sizeText(entry.size)}. It can't be shown here.`;
  return make("p", {}, kind === "pdf" ? make("a", { href: url, target: "_blank" }, "Open it in a tab of its own") : about);
}
