// The page gets tokens from app.py, and transfers the files directly to and from CallFS.
import Uppy from "@uppy/core";
import Dashboard from "@uppy/dashboard";
import Tus from "@uppy/tus";
import "@uppy/core/css/style.css";
import "@uppy/dashboard/css/style.css";

const HOUR_MS = 3_600_000;
const find = (selector) => document.querySelector(selector);
const megabytes = (bytes) => `${(bytes / 1e6).toFixed(1)} MB`;

// Strings become text nodes, so a file's name is never parsed as HTML.
function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children);
  return node;
}

/** Show an error in a section of the page, and scroll to it. */
function report(section, error) {
  const errors = find(`${section} .errors`);
  errors.append(`${error.message}\n`);
  errors.scrollIntoView({ block: "nearest" });
}

/** Run an action of a section, and then show the new state, also after a failure. */
async function change(section, action) {
  find(`${section} .errors`).replaceChildren();
  try {
    await action();
  } catch (error) {
    report(section, error);
    await showGallery().catch(() => {});
    return;
  }
  await refresh();
}

class Refusal extends Error {}

// The ID of the customer whom this page shows. All tabs share one cookie, so every request names the customer.
let customer = "";
const apiUrl = (route, query) => `/api/${route}?${new URLSearchParams({ customer, ...query })}`;

async function api(method, route, query = {}) {
  const response = await fetch(apiUrl(route, query), { method });
  if (response.ok) return response.json();
  if (response.status >= 500) throw new Error("The server failed. Try again.");
  const { detail } = await response.json();
  throw new Refusal(detail[0].msg ?? detail);
}

function preview(directoryUrl, file) {
  // CallFS ignores v. It keeps the browser from showing a cached, earlier file of the same name.
  const url = `${directoryUrl}${encodeURIComponent(file.name)}?v=${encodeURIComponent(file.etag)}`;
  if (file.type?.startsWith("video/")) return element("video", { src: url, controls: true, preload: "metadata" });
  if (file.tags.preview === "none") return element("a", { href: url }, "No preview");
  const src = `${url}&thumbnail=320&fit=square&format=webp`;
  return element("a", { href: url }, element("img", { src, alt: file.name }));
}

function tile(directoryUrl, file) {
  const onclick = () => change("#files", () => api("DELETE", "file", { name: file.name }));
  const caption = element("figcaption", {}, element("span", {}, file.name), element("button", { onclick }, "Delete"));
  return element("figure", {}, preview(directoryUrl, file), caption);
}

function attachmentItem({ id, name }) {
  const link = element("a", { href: apiUrl("attachment", { attachment: id }) }, name);
  const onclick = () => change("#documents", () => api("DELETE", "attachment", { attachment: id }));
  return element("li", {}, link, " ", element("button", { onclick }, "Delete"));
}

async function showGallery() {
  const gallery = await api("GET", "gallery");
  find("h1").textContent = `Gallery of ${gallery.name}`;
  find("#usage").textContent = `${megabytes(gallery.usage.bytes)} of ${megabytes(gallery.usage.quota)} used`;
  find("#gallery").replaceChildren(...gallery.files.map((file) => tile(gallery.url, file)));
  find("#avatar").replaceChildren(gallery.avatar ? element("img", { src: gallery.avatar, alt: "Your avatar" }) : "");
  find("#attachments").replaceChildren(...gallery.attachments.map(attachmentItem));
  find("#customer").hidden = false;
  return gallery;
}

const refresh = () => showGallery().catch((error) => report("#files", error));

function reason(error, response) {
  try {
    return JSON.parse(response.body.xhr.responseText).message;
  } catch {
    return (error.causingError ?? error).message; // CallFS has not answered
  }
}

function showUploader({ endpoint, directory }) {
  const uppy = new Uppy({ autoProceed: true, meta: { directory } });
  uppy.use(Tus, {
    endpoint,
    allowedMetaFields: ["directory", "name", "type"],
    chunkSize: 8 * 1024 * 1024,
    limit: 4,
    removeFingerprintOnSuccess: true,
    async onBeforeRequest(request, file) {
      const token = await api("POST", "upload-token", { name: file.name });
      request.setHeader("Authorization", `Bearer ${token}`);
    },
    async onAfterResponse(_request, response) {
      // Uppy's four retries ignore Retry-After, which a busy server sends.
      const seconds = Math.min(Number(response.getHeader("Retry-After")), 15) * (1 + Math.random());
      if (seconds > 0) await new Promise((resolve) => setTimeout(resolve, 1000 * seconds));
    },
    onShouldRetry(error, _attempt, _options, next) {
      const isFull = error.originalResponse?.getStatus() === 507;
      return !isFull && !(error.causingError instanceof Refusal) && next(error);
    },
  });
  const note = "Pictures, videos and PDFs. To resume an upload after a reload, add the same file again.";
  uppy.use(Dashboard, { target: "#uploader", inline: true, width: "100%", height: 280, note });
  uppy.on("upload", () => find("#files .errors").replaceChildren());
  uppy.on("upload-error", (file, error, response) => {
    report("#files", new Error(`${file.name}: ${reason(error, response)}`));
  });
  uppy.on("complete", ({ successful }) => {
    uppy.removeFiles(successful.map((file) => file.id));
    refresh();
  });
}

/** Call `action` with each file that is chosen in a section, even if it is the same again. */
function onFile(section, action) {
  find(`${section} input`).onchange = ({ target }) => {
    const [file] = target.files;
    target.value = "";
    change(section, () => action(file));
  };
}

async function uploadAvatar({ endpoint, directory }, file) {
  const uppy = new Uppy({ meta: { path: `${directory}/profile/new-avatar`, overwrite: "true" } });
  uppy.use(Tus, { endpoint, headers: { Authorization: `Bearer ${await api("POST", "avatar-token")}` } });
  let failure;
  uppy.on("upload-error", (_file, error, response) => (failure = new Error(reason(error, response))));
  uppy.addFile(file);
  await uppy.upload();
  uppy.destroy();
  if (failure) throw failure;
  await api("PUT", "avatar");
}

async function attach(file) {
  const { url } = await api("POST", "attachment", { name: file.name });
  const response = await fetch(url, { method: "PUT", body: file }).catch(() => {
    throw new Error(`${file.name}: the connection was lost. Add the file again if it is not listed.`);
  });
  if (!response.ok) throw new Error(`${file.name}: ${(await response.json()).message}`);
}

async function erase(name) {
  if (!confirm(`Erase ${name} and all their files? This cannot be undone.`)) return;
  const pending = await api("DELETE", "account");
  clearInterval(renewal);
  find("main").replaceChildren(element("p", {}, pending.length ? `Still pending: ${pending.join("; ")}.` : "Erased."));
}

async function start() {
  customer = await api("GET", "session");
  const { name, upload } = await showGallery();
  showUploader(upload);
  onFile("#profile", (file) => uploadAvatar(upload, file));
  onFile("#documents", attach);
  find("#erase").onclick = () => erase(name).catch((error) => report("#account", error));
}

find("header form").onsubmit = (event) => {
  event.preventDefault();
  api("PUT", "session", { name: find("#name").value }).then(() => location.reload(), (error) => report("header", error));
};
const renewal = setInterval(refresh, 3 * HOUR_MS); // before the gallery's token expires
start().catch((error) => report("#files", error));
