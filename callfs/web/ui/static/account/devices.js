// Devices: creates a key for a phone or a computer, and shows what to enter there.

import { BASE_URL, call, get } from "../common/api.js";
import { showForm } from "../common/dialogs.js";
import { useLoad, useTitle } from "../common/hooks.js";
import { cleanPath, nameOf } from "../common/paths.js";
import { html, useState } from "../common/preact.js";
import { Action, Copyable, Field } from "../common/widgets.js";
import { stat } from "../files/stat.js";
import { LEVELS } from "../sharing/access.js";
import { withConfirmation } from "./confirmation.js";
import { WebdavSettings } from "./device-settings.js";
import { KeyAccess, lowerLevel } from "./key-access.js";
import { KeyTable, lifetimeField, shellQuote } from "./keys.js";
import { QrCode } from "./qr-code.js";
import { showOnce } from "./secrets.js";
import { isLimited } from "./session.js";

/** @typedef {{user: string, is_admin: boolean, is_restricted: boolean, level: string, path: string}} Me */
/** @typedef {{label: string, user: string, key: string, path: string, settings: {webdav: string, rclone: string, qr_code: string[]}}} Device */

const ANOTHER_FOLDER = "";
const PLAIN_NAME = /^[a-z0-9][a-z0-9_.]*$/;

/** @param {string} url */
const isLoopback = (url) => /^(localhost|127(\.\d+){3}|\[::1\])$/.test(new URL(url).hostname);

/** Return the server's public URL. A server that has none reports a loopback address, so the browser's is better. */
async function serverUrl() {
  const { url } = await get("endpoints");
  return isLoopback(url) ? BASE_URL.href : new URL(url).href;
}

/** @param {{url: string}} properties */
function AddressWarning({ url }) {
  if (isLoopback(url)) {
    return html`<p class="warning">The address ${url} works only on this computer. For other devices, the administrator must set up HTTPS and server.external_url.</p>`;
  }
  return url.startsWith("http:") && html`
    <p class="warning">This server has no HTTPS, so others on the network could read the key. It refuses WebDAV apps unless the administrator has set server.basic_over_http.</p>
  `;
}

/**
 * Return the folders to which a key can be limited, as `[path, text]`. The first is the default, which is never all files.
 * @param {Me} me
 */
async function folderChoices(me) {
  /** @type {{items: import("./key-access.js").Access[]}} */
  const { items } = await get("shared");
  const paths = items.map(({ path }) => path);
  const home = `/home/${me.user}`;
  const choices = items
    .filter(({ path }) => path !== home && path !== "/")
    .map(({ path, level }) => [path, lowerLevel(level, "write") === "write" ? path : `${path} (${LEVELS[level].toLowerCase()})`]);
  if (paths.includes(home)) choices.unshift([home, "My home folder"]);
  return [...choices, [ANOTHER_FOLDER, "Another folder…"], ["/", me.is_admin ? "All files of all users" : "All folders that I can open"]];
}

/** @param {{choices: string[][]}} properties */
function FolderFields({ choices }) {
  const [chosen, setChosen] = useState(choices[0][0]);
  /** @param {{target: HTMLSelectElement}} event */
  const onChange = ({ target }) => setChosen(target.value);
  return html`
    <${Field} label="Folder" name="chosen" options=${choices} onChange=${onChange} hint="The device can use the files in this folder. It cannot manage accounts or keys." />
    ${chosen === ANOTHER_FOLDER && html`<${Field} label="Path" name="typed" required placeholder="For example: /family/photos" autocomplete="off" />`}
  `;
}

/** @param {string} text */
async function existingFolder(text) {
  const { path, type } = await stat(cleanPath(text));
  if (type !== "directory") throw new Error(`${path} is not a folder.`);
  return path;
}

/**
 * Return the names of the login and of the local folder for a user's folder. The same folder always gets the same names.
 * @param {string} user
 * @param {string} path
 */
function syncNames(user, path) {
  // The first sync uploads what the local folder holds, so its name must not be that of an existing one, such as Documents.
  if (path === `/home/${user}` && PLAIN_NAME.test(user)) return { login: `${user}-home`, local: `CallFS-${user}` };
  const name = nameOf(path);
  const isPlain = path === `/${name}` && PLAIN_NAME.test(name) && PLAIN_NAME.test(user) && name !== "home" && name !== user;
  if (isPlain) return { login: `${user}-${name}`, local: `CallFS-${name}` };
  // A checksum separates the folders that have the same name, or whose names differ only in the omitted characters.
  let sum = 0x811c9dc5;
  for (const byte of new TextEncoder().encode(`${user}\0${path}`)) sum = Math.imul(sum ^ byte, 0x01000193);
  const suffix = (sum >>> 8).toString(16).padStart(6, "0");
  const words = `${user} ${name}`.normalize("NFKD").replace(/\p{M}/gu, "").toLowerCase().match(/[a-z0-9]+/g) ?? [];
  return { login: `${words.join("-").slice(0, 40) || "files"}-${suffix}`, local: path === "/" ? "CallFS" : `CallFS-${name}-${suffix}` };
}

/**
 * The commands that keep a computer's folder in sync. They do not contain the key, which a shell would keep in its history.
 * @param {{url: string, user: string, path: string}} properties
 */
function SyncCommands({ url, user, path }) {
  const { login, local } = syncNames(user, path);
  return html`
    <${Copyable} label="Login command" text=${`callfs login --name ${login} ${shellQuote(url.replace(/\/$/, ""))}`} />
    <p class="hint">Paste the key when it asks for one. The computer's logins for other folders stay.</p>
    <${Copyable} label="Sync command" text=${`callfs sync --two-way ~/${shellQuote(local)} ${shellQuote(`${login}:${path}`)} --watch`} />
    <p class="hint">It creates the folder ~/${local} on the computer, and syncs both ways for as long as it runs.</p>
  `;
}

/**
 * @param {Device} device
 * @param {string} url
 */
function showSettings(device, url) {
  const { label, user, key, path, settings } = device;
  /** @param {() => void} close */
  const content = (close) => html`
    <p>Enter these values on the device now, because the key cannot be shown again.</p>
    <p class="key-access"><${KeyAccess} apiKey=${device} /></p>
    <div class="device-settings">
      <div><${WebdavSettings} address=${settings.webdav} user=${user} password=${key} /></div>
      <div>
        <${QrCode} rows=${settings.qr_code} label="QR code with these values" />
        <p class="hint">Scan it with a phone's camera to copy the values there.</p>
      </div>
    </div>
    <h3>Keep a computer's folder in sync</h3>
    <${SyncCommands} url=${url} user=${user} path=${path} />
    <h3>Mount a drive with rclone</h3>
    <${Copyable} label="rclone configuration" text=${settings.rclone} />
    <p class="hint">Add it to the file that <code>rclone config file</code> names. It contains the key, and so does the QR code.</p>
    <${Copyable} label="Mount command" text="rclone mount callfs: /mnt/files --vfs-cache-mode writes --dir-cache-time 1s" />
    ${settings.webdav.startsWith("https:") && html`<p class="hint">If the server's certificate is self-signed, get it from the administrator and install it on the device first.</p>`}
    <p class="buttons"><button class="main" onClick=${() => close()}>Done</button></p>
  `;
  return showOnce(`Connect ${label}`, content, { class: "device" });
}

/**
 * @param {Me} me
 * @param {() => void} onCreated
 */
async function connect(me, onCreated) {
  const [url, folders] = await Promise.all([serverUrl(), folderChoices(me)]);
  const fields = html`
    <${AddressWarning} url=${url} />
    <${Field} label="Device name" name="label" required maxlength="100" placeholder="For example: my phone" autocomplete="off" />
    <${FolderFields} choices=${folders} />
    ${lifetimeField()}
  `;
  /** @param {{label: string, chosen: string, typed: string, lifetime: string}} values */
  async function submit({ label, chosen, typed, lifetime }) {
    const path = chosen === ANOTHER_FOLDER ? await existingFolder(typed) : chosen;
    const device = await withConfirmation(() => call("POST", "devices", { label, path, url, expiry_seconds: Number(lifetime) || null }));
    onCreated();
    return device;
  }
  const device = await showForm("Connect a device", fields, { label: "Connect", submit });
  if (device) await showSettings(device, url);
}

/** @param {{me: Me}} properties */
function Devices({ me }) {
  const keys = useLoad(() => get("keys"));
  return html`
    <p>Upload a phone's photos or open your files as a drive with any WebDAV app, or keep a computer's folder in sync with the callfs command.</p>
    <div><${Action} class="main" run=${() => connect(me, keys.reload)}>Connect a device<//></div>
    <h2>Your keys</h2>
    <p class="hint">Each device has its own key. If you lose a device, revoke its key.</p>
    <${KeyTable} me=${me} result=${keys} />
  `;
}

/** @param {{me: Me}} properties */
export function DevicesPage({ me }) {
  useTitle("Devices");
  return html`
    <div class="page">
      <div class="heading"><h1>Devices</h1></div>
      ${isLimited(me) ? html`<p>You signed in with a limited key, which cannot connect a device. Sign in with your password or single sign-on.</p>` : html`<${Devices} me=${me} />`}
    </div>
  `;
}
