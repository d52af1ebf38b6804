// Uploads files to a link's folder, one at a time.

const form = document.getElementById("upload");
const state = document.getElementById("state");
const waiting = [];
const MAX_FAILURES = 20;
let sending = false;
let sent = 0;

/** Queue files, each with its destination path within the folder. */
function add(files) {
  for (const { file, path } of files) {
    const row = document.createElement("li");
    const [name, result] = [document.createElement("span"), document.createElement("span")];
    name.textContent = path;
    result.textContent = "waiting";
    row.append(name, result);
    document.getElementById("sent").append(row);
    waiting.push({ file, path, row, result });
  }
  if (!sending) sendAll();
}

/** Return all files in a dropped entry, descending into folders. */
async function filesIn(entry, prefix = "") {
  if (entry.isFile) {
    const file = await new Promise((resolve, reject) => entry.file(resolve, reject));
    return [{ file, path: prefix + file.name }];
  }
  const reader = entry.createReader();
  const found = [];
  while (true) {
    const batch = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (!batch.length) return found;
    for (const each of batch) found.push(...(await filesIn(each, `${prefix}${entry.name}/`)));
  }
}

async function sendAll() {
  sending = true;
  while (waiting.length) {
    const { file, path, row, result } = waiting.shift();
    state.textContent = `Sending ${path}…`;
    const problem = await sendWithRetries(path, file, row, result);
    result.textContent = problem || "sent";
    row.classList.toggle("failed", Boolean(problem));
    sent += problem ? 0 : 1;
  }
  sending = false;
  state.textContent = sent === 1 ? "1 file sent." : `${sent} files sent.`;
}

/** Retry a file until it is stored or rejected. Return the error message, if any. */
async function sendWithRetries(path, file, row, result) {
  for (let failures = 0; ; ) {
    const { status, message, wait } = await send(path, file, row, result);
    failures += status ? 0 : 1;
    if ((status || failures === MAX_FAILURES) && status !== 429 && status !== 423 && status !== 503) return message;
    result.textContent = "waiting";
    await new Promise((resolve) => setTimeout(resolve, wait * 1000));
  }
}

function send(path, file, row, result) {
  const bar = document.createElement("progress");
  const request = new XMLHttpRequest();
  row.append(bar);
  return new Promise((resolve) => {
    request.upload.onprogress = ({ loaded, total }) => {
      bar.max = total || 1;
      bar.value = loaded;
      result.textContent = `${Math.floor((100 * loaded) / (total || 1))} %`;
    };
    request.onloadend = () => {
      bar.remove();
      resolve({ status: request.status, message: problemOf(request), wait: Number(request.getResponseHeader("Retry-After")) || 3 });
    };
    request.open("PUT", `${form.dataset.token}/${path.split("/").map(encodeURIComponent).join("/")}?rename=true`);
    request.setRequestHeader("Accept", "application/json");
    if (file.type) request.setRequestHeader("Content-Type", file.type);
    request.send(file);
  });
}

function problemOf(request) {
  if (request.status >= 200 && request.status < 300) return "";
  if (!request.status) return "the connection was lost";
  try {
    return JSON.parse(request.responseText).message;
  } catch {
    return `the server returned status ${request.status}`;
  }
}

document.getElementById("files").addEventListener("change", ({ target }) => {
  add([...target.files].map((file) => ({ file, path: file.name })));
  target.value = "";
});
for (const name of ["dragover", "dragleave", "drop"]) {
  addEventListener(name, async (event) => {
    event.preventDefault();
    document.querySelector("main").classList.toggle("over", name === "dragover");
    if (name !== "drop") return;
    // Read the items now, because the browser clears the list after the first await.
    const dropped = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
    for (const entry of dropped) add(await filesIn(entry));
  });
}
addEventListener("beforeunload", (event) => sending && event.preventDefault());
