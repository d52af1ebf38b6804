// The web UI's entry point: sign-in, folder navigation and user actions.

import { connectSignIn, firstFolder, returnFromProvider, showAccount, showProblem, showSignIn } from "./account.js";
import * as api from "./api.js";
import { askName, showDialog, view } from "./dialogs.js";
import { countText, durationText, get, make, sizeText } from "./dom.js";
import { kindOf } from "./kinds.js";
import { shareEntry, showLinks } from "./links.js";
import { FileList } from "./list.js";
import { discard, matches, unfinished } from "./sending.js";
import { filesOf, Uploads } from "./uploads.js";

let folder = "/";
let loading = new AbortController();
let moving = [];

const list = new FileList({ open, onSelect });
const uploads = new Uploads({ changed: showUploads, stored });

// Navigation. The URL fragment is the folder's path.

const hashOf = (path) => `#${path.split("/").map(encodeURIComponent).join("/")}`;
const childPath = (name) => (folder === "/" ? `/${name}` : `${folder}/${name}`);

function navigate(path) {
  if (location.hash === hashOf(path)) load();
  else location.hash = hashOf(path);
}

async function load() {
  loading.abort();
  loading = new AbortController();
  const { signal } = loading;
  folder = location.hash.slice(1).split("/").map(decodeURIComponent).join("/").replace(/\/+$/, "") || "/";
  showBreadcrumbs();
  list.clear();
  onSelect();
  get("filter").value = list.text = "";
  note("Loading…");
  try {
    for await (const entries of api.entriesOf(folder, signal)) {
      if (signal.aborted) return;
      // Entries created or renamed since the listing began are already in the list.
      list.update(entries);
      note(list.summary());
    }
  } catch (error) {
    if (!signal.aborted) showError(error);
  }
}

/** Apply changes and removals to the list without reloading. Entries of other folders are ignored. */
function update(changed, removed = []) {
  const isHere = ({ path, name }) => path === childPath(name);
  list.update(changed.filter(isHere), removed.filter(isHere).map((entry) => entry.name));
  note(list.summary());
  onSelect();
}

/** Build an entry in the server's listing format. */
function entryOf(name, file) {
  const { size = 0, type = "", lastModified = Date.now() } = file ?? {};
  const mtime = new Date(lastModified).toISOString();
  return { name, path: childPath(name), type: file ? "file" : "directory", size, mtime, content_type: type };
}

function showBreadcrumbs() {
  const parts = folder.split("/").filter(Boolean);
  const links = [make("a", { href: hashOf("/") }, "Files")];
  parts.forEach((part, number) => {
    links.push(make("a", { href: hashOf(`/${parts.slice(0, number + 1).join("/")}`) }, part));
  });
  links.at(-1).setAttribute("aria-current", "page");
  get("trail").replaceChildren(...links);
  document.title = `${parts.at(-1) ?? "Files"} – CallFS`;
}

function open(entry) {
  if (entry.type === "directory") return navigate(entry.path);
  const files = list.shown.filter((each) => each.type === "file" && kindOf(each).view);
  const number = files.indexOf(entry);
  return view(entry, (step) => (number < 0 ? undefined : files[number + step]));
}

// Selection.

function onSelect() {
  const selection = list.selection;
  get("chosen").hidden = !selection.length;
  get("tools").hidden = selection.length > 0;
  get("chosen-count").textContent = `${selection.length.toLocaleString("en")} selected`;
  const usable = { share: selection.length === 1, rename: selection.length === 1 };
  for (const button of document.querySelectorAll("[data-do]")) button.hidden = usable[button.dataset.do] === false;
}

const actions = {
  clear: () => list.select([]),
  share: ([entry]) => shareEntry(entry),
  download: async (entries) => {
    for (const entry of entries) {
      const query = entry.type === "directory" ? { archive: "zip" } : { download: true };
      make("a", { href: api.urlOf(entry.path, query), download: "" }).click();
      // Browsers drop downloads that start simultaneously.
      await new Promise((resolve) => setTimeout(resolve, 300));
    }
  },
  rename: async ([entry]) => {
    const name = await askName("New name", "Rename", entry.name);
    if (!name || name === entry.name) return;
    await api.rename(entry.path, name);
    update([{ ...entry, name, path: entry.path.slice(0, -entry.name.length) + name }], [entry]);
  },
  move: (entries) => {
    moving = entries;
    get("moving").hidden = false;
    get("moving-count").textContent = `Moving ${countText(entries.length, "item")}: open the destination folder.`;
    list.select([]);
  },
  remove: async (entries) => {
    const label = entries.length === 1 ? entries[0].name : countText(entries.length, "item");
    const folders = entries.some((entry) => entry.type === "directory");
    const undo = "This can be undone only if the server keeps a trash for this folder.";
    const warning = make("p", {}, `${folders ? "Folders are deleted with their contents. " : ""}${undo}`);
    if (!(await showDialog(`Delete ${label}?`, [warning], [["Delete", "yes", "danger"]]))) return;
    const removed = await applyToAll(entries, (entry) => api.remove(entry.path, entry.type === "directory"));
    update([], removed);
  },
};

/** Run `job` on each entry and show any errors. Return the entries that succeeded. */
async function applyToAll(entries, job) {
  const succeeded = [];
  const errors = [];
  for (const entry of entries) {
    await job(entry).then(
      () => succeeded.push(entry),
      (error) => errors.push(`${entry.name}: ${error.message}`),
    );
  }
  if (errors.length) setTimeout(() => note(errors.join(" "), true));
  return succeeded;
}

// Uploads.

const arrived = new Map();
let dismissed = false;

/** Add an uploaded file, or the subfolder that contains it, to the list. Updates are batched. */
function stored({ path, file }) {
  if (!path.startsWith(childPath(""))) return;
  const [name, ...deeper] = path.slice(childPath("").length).split("/");
  if (!arrived.size) {
    setTimeout(() => {
      update([...arrived.values()]);
      arrived.clear();
    }, 500);
  }
  arrived.set(name, entryOf(name, deeper.length ? undefined : file));
}

const upload = (files) => uploads.addAll(files, folder === "/" ? "" : folder);

function showUploads() {
  const { busy, total, done, sent, conflicts, failed: problems, offline, paused } = uploads;
  const interrupted = busy || dismissed ? [] : unfinished();
  get("uploads").hidden = !total.files && !interrupted.length;
  get("uploads-pause").hidden = !busy;
  get("uploads-bar").hidden = get("uploads-detail").hidden = !total.files;
  const speed = paused ? 0 : uploads.speed;
  let state = total.files ? "Uploads finished" : "Unfinished uploads";
  if (busy) state = offline ? "Waiting for the connection…" : `Uploading ${countText(total.files, "file")}`;
  setText("uploads-state", busy && paused ? "Paused" : state);
  setText("uploads-pause", paused ? "Resume" : "Pause");
  get("uploads-bar").value = busy ? sent / Math.max(total.bytes, 1) : 1;
  const left = busy && speed ? `, ${durationText((total.bytes - sent) / speed)} left` : "";
  const parts = [`${done.files.toLocaleString("en")} of ${total.files.toLocaleString("en")}`];
  parts.push(`${sizeText(sent)} of ${sizeText(total.bytes)}`);
  if (busy && !paused && !offline) parts.push(`${sizeText(speed)}/s${left}`);
  setText("uploads-detail", parts.join(" · "));
  setText("uploads-close", busy ? "Cancel" : "Close");
  const lines = problems.slice(-20).map(({ path, error }) => make("li", { role: "alert" }, `${path}: ${error.message}`));
  if (conflicts.length && !busy) {
    const replace = make("button", { onclick: () => uploads.replaceConflicts() }, "Replace");
    const skip = make("button", { onclick: () => uploads.skipConflicts() }, "Skip");
    const names = conflicts.length === 1 ? conflicts[0].path : countText(conflicts.length, "file");
    lines.unshift(make("li", {}, `${names} already ${conflicts.length === 1 ? "exists" : "exist"}. `, replace, " ", skip));
  }
  for (const each of interrupted) {
    const again = make("button", { onclick: () => get("pick-again").click() }, "Choose the file");
    const drop = make("button", { onclick: () => (discard(each), showUploads()) }, "Discard");
    const text = `The upload of ${each.path} was interrupted. Choose the file again to resume.`;
    lines.push(make("li", {}, make("p", {}, text), again, " ", drop));
  }
  get("uploads-problems").replaceChildren(...lines);
}

function setText(id, text) {
  // Skip unchanged text so that screen readers do not repeat it.
  if (get(id).textContent !== text) get(id).textContent = text;
}

// Event handlers.

function note(text, isError = false) {
  get("note").textContent = text;
  get("note").className = isError ? "error" : "";
}

function showError(error) {
  if (error.name === "AbortError") return;
  if (error.status === 401) {
    api.clearKey();
    showProblem("Your session has ended. Sign in again.");
    start();
    return;
  }
  note(error.message, true);
}

/** Run `job` when a button is clicked, and show any error. */
function on(id, job) {
  get(id).addEventListener("click", () => Promise.resolve(job()).catch(showError));
}

for (const button of document.querySelectorAll("[data-do]")) {
  button.addEventListener("click", () => Promise.resolve(actions[button.dataset.do](list.selection)).catch(showError));
}
on("sign-out", async () => {
  get("files").hidden = true;
  await api.signOut().catch((error) => error.status === 401 || showProblem(`The session could not be ended: ${error.message}`));
  // The next user starts in their own folder.
  history.replaceState(null, "", location.pathname);
  start();
});
on("account", showAccount);
on("links", showLinks);
on("new-folder", async () => {
  const name = await askName("New folder", "Create");
  if (!name) return;
  const created = entryOf(name);
  await api.createFolder(created.path);
  update([created]);
});
on("move-here", async () => {
  // Compute the destinations now, because the user may open another folder before the moves finish.
  const entries = moving.map((entry) => ({ ...entry, from: entry.path, path: childPath(entry.name) }));
  get("moving").hidden = true;
  update(await applyToAll(entries, ({ from, path }) => api.move(from, path)));
});
on("move-cancel", () => (get("moving").hidden = true));
on("upload", () => get("pick-files").click());
on("upload-folder", () => get("pick-folder").click());
on("uploads-close", () => {
  dismissed = !uploads.busy;
  uploads.cancel();
});
on("uploads-pause", () => (uploads.paused ? uploads.resume() : uploads.pause()));
get("pick-again").addEventListener("change", ({ target }) => {
  for (const file of target.files) {
    const saved = unfinished().find((each) => matches(file, each));
    if (saved) uploads.add(saved.path, file);
    else note(`${file.name} is not the interrupted file, or has changed since.`, true);
  }
  target.value = "";
});
for (const id of ["pick-files", "pick-folder"]) {
  get(id).addEventListener("change", ({ target }) => {
    upload([...target.files].map((file) => ({ file, path: `/${file.webkitRelativePath || file.name}` })));
    target.value = "";
  });
}
get("filter").addEventListener("input", ({ target }) => {
  list.filter(target.value);
  note(list.summary());
});

let dragged = 0;
for (const [name, step] of [["dragenter", 1], ["dragleave", -1], ["drop", 0], ["dragover", null]]) {
  addEventListener(name, (event) => {
    if (get("files").hidden || !event.dataTransfer?.types.includes("Files")) return;
    event.preventDefault();
    if (step !== null) dragged = step ? dragged + step : 0;
    get("drop-here").hidden = dragged <= 0;
    if (name === "drop") upload(filesOf(event.dataTransfer)).catch(showError);
  });
}

addEventListener("keydown", (event) => {
  if (document.querySelector("dialog[open]") || get("files").hidden || /INPUT|SELECT/.test(event.target.tagName)) return;
  const selection = list.selection.length ? list.selection : list.shown.slice(list.active, list.active + 1);
  if (event.key === "/") get("filter").focus();
  else if (event.key === "Backspace" && folder !== "/") navigate(folder.slice(0, folder.lastIndexOf("/")) || "/");
  else if (event.key === "Delete" && selection.length) actions.remove(selection).catch(showError);
  else if (event.key === "F2" && selection.length === 1) actions.rename(selection).catch(showError);
  else return;
  event.preventDefault();
});
addEventListener("hashchange", () => api.isSignedIn() && load());
addEventListener("beforeunload", (event) => uploads.busy && event.preventDefault());
setInterval(() => uploads.busy && showUploads(), 500);

async function start() {
  // Keep the buttons hidden until now. They would act on the root until `load` has read the URL.
  get("files").hidden = true;
  if (!api.isSignedIn()) return showSignIn();
  try {
    const [me] = await Promise.all([api.call("GET", "me"), api.openSession()]);
    get("account").textContent = me.user;
    const first = location.hash ? "/" : await firstFolder(me);
    if (first !== "/") history.replaceState(null, "", hashOf(first));
  } catch (error) {
    showError(error);
    if (!api.isSignedIn()) return;
  }
  get("files").hidden = false;
  get("sign-in").hidden = true;
  list.box.focus();
  await load();
  showUploads();
}

connectSignIn(start);
returnFromProvider().then(start);
