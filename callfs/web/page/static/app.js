// The page: signs in, goes from folder to folder, and carries out what the buttons say.

import * as api from "./api.js";
import { askName, question, view } from "./dialogs.js";
import { countText, durationText, get, make, sizeText } from "./dom.js";
import { kindOf } from "./kinds.js";
import { shareEntry, showLinks } from "./links.js";
import { FileList } from "./list.js";
import { abandon, fits, unfinished } from "./sending.js";
import { filesOf, Uploads } from "./uploads.js";

let folder = "/";
let loading = new AbortController();
let moving = [];

const list = new FileList({ open, chose });
const uploads = new Uploads({ changed: showUploads, stored });

// Folders: the part of the address after "#" is the path.

const addressOf = (path) => `#${path.split("/").map(encodeURIComponent).join("/")}`;
const within = (name) => (folder === "/" ? `/${name}` : `${folder}/${name}`);

function go(path) {
  if (location.hash === addressOf(path)) load();
  else location.hash = addressOf(path);
}

async function load() {
  loading.abort();
  loading = new AbortController();
  const { signal } = loading;
  folder = location.hash.slice(1).split("/").map(decodeURIComponent).join("/").replace(/\/+$/, "") || "/";
  showTrail();
  list.clear();
  chose();
  get("filter").value = list.text = "";
  note("Loading…");
  try {
    for await (const entries of api.entriesOf(folder, signal)) {
      if (signal.aborted) return;
      // What was made or renamed since the listing began is in the list already.
      list.update(entries);
      note(list.summary());
    }
  } catch (error) {
    if (!signal.aborted) failed(error);
  }
}

/** Show entries that are new or different, and that others are gone, without loading anew; as far as they are here. */
function update(changed, gone = []) {
  const isHere = ({ path, name }) => path === within(name);
  list.update(changed.filter(isHere), gone.filter(isHere).map((entry) => entry.name));
  note(list.summary());
  chose();
}

/** An entry as the server would list it. */
function entryOf(name, file) {
  const { size = 0, type = "", lastModified = Date.now() } = file ?? {};
  const mtime = new Date(lastModified).toISOString();
  return { name, path: within(name), type: file ? "file" : "directory", size, mtime, content_type: type };
}

function showTrail() {
  const parts = folder.split("/").filter(Boolean);
  const links = [make("a", { href: addressOf("/") }, "Files")];
  parts.forEach((part, number) => {
    links.push(make("a", { href: addressOf(`/${parts.slice(0, number + 1).join("/")}`) }, part));
  });
  links.at(-1).setAttribute("aria-current", "page");
  get("trail").replaceChildren(...links);
  document.title = `${parts.at(-1) ?? "Files"} – CallFS`;
}

function open(entry) {
  if (entry.type === "directory") return go(entry.path);
  const files = list.shown.filter((each) => each.type === "file" && kindOf(each).view);
  const number = files.indexOf(entry);
  return view(entry, (step) => (number < 0 ? undefined : files[number + step]));
}

// What is selected.

function chose() {
  const chosen = list.chosen;
  get("chosen").hidden = !chosen.length;
  get("tools").hidden = chosen.length > 0;
  get("chosen-count").textContent = `${chosen.length.toLocaleString("en")} selected`;
  const usable = { share: chosen.length === 1, rename: chosen.length === 1 };
  for (const button of document.querySelectorAll("[data-do]")) button.hidden = usable[button.dataset.do] === false;
}

const actions = {
  clear: () => list.select([]),
  share: ([entry]) => shareEntry(entry),
  download: async (entries) => {
    for (const entry of entries) {
      const query = entry.type === "directory" ? { archive: "zip" } : { download: true };
      make("a", { href: api.urlOf(entry.path, query), download: "" }).click();
      // Browsers drop downloads that begin in the same moment.
      await new Promise((done) => setTimeout(done, 300));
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
    get("moving-count").textContent = `Moving ${countText(entries.length, "thing")}: open the folder to move to.`;
    list.select([]);
  },
  remove: async (entries) => {
    const what = entries.length === 1 ? entries[0].name : countText(entries.length, "thing");
    const folders = entries.some((entry) => entry.type === "directory");
    const about = make("p", {}, `${folders ? "Folders go with all that is in them. " : ""}This can't be undone.`);
    if (!(await question(`Delete ${what}?`, [about], [["Delete", "yes", "danger"]]))) return;
    const gone = await each(entries, (entry) => api.remove(entry.path, entry.type === "directory"));
    update([], gone);
  },
};

/** Do something with each entry, and say what went wrong; those with which all went well. */
async function each(entries, job) {
  const good = [];
  const errors = [];
  for (const entry of entries) {
    await job(entry).then(
      () => good.push(entry),
      (error) => errors.push(`${entry.name}: ${error.message}`),
    );
  }
  if (errors.length) setTimeout(() => note(errors.join(" "), true));
  return good;
}

// Uploads.

const arrived = new Map();
let later = false;

/** Show a file that has arrived in this folder, or the folder in it that it went to; not each by itself. */
function stored({ path, file }) {
  if (!path.startsWith(within(""))) return;
  const [name, ...deeper] = path.slice(within("").length).split("/");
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
  const { busy, total, done, sent, there, failed: problems, offline, paused } = uploads;
  const halfDone = busy || later ? [] : unfinished();
  get("uploads").hidden = !total.files && !halfDone.length;
  get("uploads-pause").hidden = !busy;
  get("uploads-bar").hidden = get("uploads-detail").hidden = !total.files;
  const speed = paused ? 0 : uploads.speed;
  let state = total.files ? "Uploads are done" : "Uploads that aren't finished";
  if (busy) state = offline ? "Waiting for the connection…" : `Uploading ${countText(total.files, "file")}`;
  setText("uploads-state", busy && paused ? "Paused" : state);
  setText("uploads-pause", paused ? "Go on" : "Pause");
  get("uploads-bar").value = busy ? sent / Math.max(total.bytes, 1) : 1;
  const left = busy && speed ? `, ${durationText((total.bytes - sent) / speed)} left` : "";
  const parts = [`${done.files.toLocaleString("en")} of ${total.files.toLocaleString("en")}`];
  parts.push(`${sizeText(sent)} of ${sizeText(total.bytes)}`);
  if (busy && !paused && !offline) parts.push(`${sizeText(speed)}/s${left}`);
  setText("uploads-detail", parts.join(" · "));
  setText("uploads-close", busy ? "Cancel" : "Close");
  const lines = problems.slice(-20).map(({ path, error }) => make("li", { role: "alert" }, `${path}: ${error.message}`));
  if (there.length && !busy) {
    const replace = make("button", { onclick: () => uploads.replaceThere() }, "Replace");
    const skip = make("button", { onclick: () => uploads.skipThere() }, "Keep");
    const names = there.length === 1 ? there[0].path : countText(there.length, "file");
    lines.unshift(make("li", {}, `${names} ${there.length === 1 ? "is" : "are"} there already. `, replace, " ", skip));
  }
  for (const each of halfDone) {
    const again = make("button", { onclick: () => get("pick-again").click() }, "Choose the file");
    const drop = make("button", { onclick: () => (abandon(each), showUploads()) }, "Forget it");
    const text = `${each.path} was left off half-way. Choose it again to go on.`;
    lines.push(make("li", {}, make("p", {}, text), again, " ", drop));
  }
  get("uploads-problems").replaceChildren(...lines);
}

function setText(id, text) {
  // A text that stays isn't read aloud again.
  if (get(id).textContent !== text) get(id).textContent = text;
}

// What people do.

function note(text, isError = false) {
  get("note").textContent = text;
  get("note").className = isError ? "error" : "";
}

function failed(error) {
  if (error.name === "AbortError") return;
  if (error.status === 401) {
    api.forget();
    start();
    return;
  }
  note(error.message, true);
}

/** Carry something out when a button is pressed, and say what went wrong. */
function on(id, job) {
  get(id).addEventListener("click", () => Promise.resolve(job()).catch(failed));
}

for (const button of document.querySelectorAll("[data-do]")) {
  button.addEventListener("click", () => Promise.resolve(actions[button.dataset.do](list.chosen)).catch(failed));
}
on("sign-out", async () => {
  await api.signOut();
  start();
});
on("links", showLinks);
on("new-folder", async () => {
  const name = await askName("New folder", "Make it");
  if (!name) return;
  const made = entryOf(name);
  await api.makeFolder(made.path);
  update([made]);
});
on("move-here", async () => {
  // Where they go is settled now: another folder may be opened before the last one is there.
  const entries = moving.map((entry) => ({ ...entry, from: entry.path, path: within(entry.name) }));
  get("moving").hidden = true;
  update(await each(entries, ({ from, path }) => api.move(from, path)));
});
on("move-cancel", () => (get("moving").hidden = true));
on("upload", () => get("pick-files").click());
on("upload-folder", () => get("pick-folder").click());
on("uploads-close", () => {
  later = !uploads.busy;
  uploads.cancel();
});
on("uploads-pause", () => (uploads.paused ? uploads.goOn() : uploads.pause()));
get("pick-again").addEventListener("change", ({ target }) => {
  for (const file of target.files) {
    const begun = unfinished().find((each) => fits(file, each));
    if (begun) uploads.add(begun.path, file);
    else note(`${file.name} isn't the file that was left off, or has changed since.`, true);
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
    if (name === "drop") upload(filesOf(event.dataTransfer)).catch(failed);
  });
}

addEventListener("keydown", (event) => {
  if (document.querySelector("dialog[open]") || get("files").hidden || /INPUT|SELECT/.test(event.target.tagName)) return;
  const chosen = list.chosen.length ? list.chosen : list.shown.slice(list.active, list.active + 1);
  if (event.key === "/") get("filter").focus();
  else if (event.key === "Backspace" && folder !== "/") go(folder.slice(0, folder.lastIndexOf("/")) || "/");
  else if (event.key === "Delete" && chosen.length) actions.remove(chosen).catch(failed);
  else if (event.key === "F2" && chosen.length === 1) actions.rename(chosen).catch(failed);
  else return;
  event.preventDefault();
});
addEventListener("hashchange", () => api.isSignedIn() && load());
addEventListener("beforeunload", (event) => uploads.busy && event.preventDefault());
setInterval(() => uploads.busy && showUploads(), 500);

get("sign-in").addEventListener("submit", async (event) => {
  event.preventDefault();
  get("sign-in-error").textContent = "";
  try {
    await api.signIn(get("key").value.trim(), get("stay").checked);
    get("key").value = "";
    start();
  } catch (error) {
    get("sign-in-error").textContent = error.status === 401 ? "The server doesn't know this key." : error.message;
  }
});

async function start() {
  // No button is shown before this: until `load` has read the address, it would act on the root.
  if (api.isSignedIn()) await api.openSession().catch(failed);
  get("files").hidden = !api.isSignedIn();
  get("sign-in").hidden = api.isSignedIn();
  if (!api.isSignedIn()) {
    get("key").focus();
    return;
  }
  list.box.focus();
  await load();
  showUploads();
}

start();
