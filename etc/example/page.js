// The page gets tokens from app.py, and transfers the files directly to and from CallFS.
import Uppy from "@uppy/core";
import Dashboard from "@uppy/dashboard";
import Tus from "@uppy/tus";
import "@uppy/core/css/style.css";
import "@uppy/dashboard/css/style.css";

const HOUR_MS = 3_600_000;
const find = (selector) => document.querySelector(selector);
const report = (error) => find("#errors").append(`${error.message}\n`);
const megabytes = (bytes) => `${(bytes / 1e6).toFixed(1)} MB`;

// Strings become text nodes, so a file's name is never parsed as HTML.
function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children);
  return node;
}

class Refusal extends Error {}

async function api(method, route, query = {}) {
  const response = await fetch(`/api/${route}?${new URLSearchParams(query)}`, { method });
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
  const onclick = () => api("DELETE", "file", { name: file.name }).then(showGallery).catch(report);
  const caption = element("figcaption", {}, element("span", {}, file.name), element("button", { onclick }, "Delete"));
  return element("figure", {}, preview(directoryUrl, file), caption);
}

function attachmentItem({ id, name }) {
  return element("li", {}, element("a", { href: `/api/attachment?attachment=${id}` }, name));
}

async function showGallery() {
  const gallery = await api("GET", "gallery");
  find("h1").textContent = `Gallery of ${gallery.customer}`;
  find("#usage").textContent = `${megabytes(gallery.usage.bytes)} of ${megabytes(gallery.usage.quota)} used`;
  find("#gallery").replaceChildren(...gallery.files.map((file) => tile(gallery.url, file)));
  find("#avatar").replaceChildren(gallery.avatar ? element("img", { src: gallery.avatar, alt: "Your avatar" }) : "");
  find("#attachments").replaceChildren(...gallery.attachments.map(attachmentItem));
  find("#account").hidden = false;
  return gallery;
}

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
  uppy.on("upload", () => find("#errors").replaceChildren());
  uppy.on("upload-error", (file, error, response) => report({ message: `${file.name}: ${reason(error, response)}` }));
  uppy.on("complete", ({ successful }) => {
    uppy.removeFiles(successful.map((file) => file.id));
    showGallery().catch(report);
  });
}

/** Call `action` with each file that is chosen in an input, even if it is the same again. */
function onFile(selector, action) {
  find(selector).onchange = async ({ target }) => {
    const [file] = target.files;
    target.value = "";
    find("#errors").replaceChildren();
    await action(file).then(showGallery).catch(report);
  };
}

async function uploadAvatar({ endpoint, directory }, file) {
  const uppy = new Uppy({ meta: { path: `${directory}/profile/avatar`, overwrite: "true" } });
  uppy.use(Tus, { endpoint, headers: { Authorization: `Bearer ${await api("POST", "avatar-token")}` } });
  uppy.on("upload-error", (_file, error, response) => report({ message: reason(error, response) }));
  uppy.addFile(file);
  await uppy.upload();
  uppy.destroy();
}

async function attach(file) {
  const { id, url } = await api("POST", "attachment");
  const response = await fetch(url, { method: "PUT", body: file });
  if (!response.ok) throw new Error(`${file.name}: ${(await response.json()).message}`);
  await api("PUT", "attachment", { attachment: id, name: file.name });
}

async function erase() {
  if (!confirm("Erase this customer and all their files? This cannot be undone.")) return;
  const pending = await api("DELETE", "account");
  find("main").replaceChildren(element("p", {}, pending.length ? `Still pending: ${pending.join("; ")}.` : "Erased."));
}

find("header form").onsubmit = (event) => {
  event.preventDefault();
  api("PUT", "session", { name: find("#name").value }).then(() => location.reload(), report);
};
find("#erase").onclick = () => erase().catch(report);
showGallery().then(({ upload }) => {
  showUploader(upload);
  onFile("#new-avatar", (file) => uploadAvatar(upload, file));
  onFile("#new-attachment", attach);
}, report);
setInterval(() => showGallery().catch(report), 3 * HOUR_MS); // before the gallery's token expires
