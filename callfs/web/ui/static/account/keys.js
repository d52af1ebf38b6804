// Creates and revokes API keys, S3 keys and SSH keys, and shows the settings for their clients.

import { call, get, urlOf } from "../common/api.js";
import { showDialog, showForm } from "../common/dialogs.js";
import { dateText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { encodePath } from "../common/paths.js";
import { html, useId, useRef } from "../common/preact.js";
import { Action, Check, Copyable, Field, Loaded, Problem, Table, useJob, VERBATIM } from "../common/widgets.js";
import { undoChanges } from "../files/rollback.js";
import { LEVELS } from "../sharing/access.js";
import { withConfirmation } from "./confirmation.js";
import { confirmFolder, KeyAccess } from "./key-access.js";
import { revoked } from "./revocation.js";
import { showOnce } from "./secrets.js";

const DAY = 86_400;
const LIFETIMES = [["", "never"], [DAY, "in 1 day"], [30 * DAY, "in 30 days"], [365 * DAY, "in 1 year"]];
const MAX_KEY_FILE_BYTES = 16_384;

/** @param {string} text */
export const shellQuote = (text) => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
const exportsOf = (variables) => Object.entries(variables).map(([name, value]) => `export ${name}=${shellQuote(value)}`).join("\n");

/** Return the ready-made settings for a new key, as `[label, text]` pairs. */
function settingsOf({ key, user, path, access_key_id: id }, { url, s3, webdav }) {
  if (id) {
    // The S3 API has no URL of its own if it listens on a UNIX socket.
    const endpoint = s3.url ?? "https://s3.example.org";
    return [
      ["Access key ID", id],
      ["Secret access key", key],
      ["AWS CLI and SDKs", exportsOf({ AWS_ENDPOINT_URL: endpoint, AWS_DEFAULT_REGION: s3.region, AWS_ACCESS_KEY_ID: id, AWS_SECRET_ACCESS_KEY: key })],
      ["rclone.conf", `[callfs]\ntype = s3\nprovider = Other\nendpoint = ${endpoint}\nregion = ${s3.region}\naccess_key_id = ${id}\nsecret_access_key = ${key}`],
    ];
  }
  return [
    ["API key", key],
    ["Command line", exportsOf({ CALLFS_CLIENT_URL: url, CALLFS_CLIENT_KEY: key })],
    ["curl", `curl -H ${shellQuote(`Authorization: Bearer ${key}`)} ${shellQuote(`${url}/v1/files${encodePath(path)}`)}`],
    [`WebDAV, with the user name ${user} and the key as password`, webdav],
  ];
}

export const lifetimeField = () => html`<${Field} label="Expires" name="lifetime" options=${LIFETIMES} />`;

const limitFields = (labelPlaceholder) => html`
  <${Field} label="Label" name="label" placeholder=${labelPlaceholder} autocomplete="off" />
  <${Field} label="Access level" name="level" options=${Object.entries(LEVELS).slice(1)} initial="write" />
  <${Field} label="Folder" name="path" initial="/" required hint="The key works only in this folder and its subfolders." />
  ${lifetimeField()}
`;

async function postKey({ lifetime, ...fields }) {
  await confirmFolder(fields.path.replace(/^\/*/, "/"), "The key reaches no files");
  return withConfirmation(() => call("POST", "keys", { ...fields, expiry_seconds: Number(lifetime) || null }));
}

/** Throw unless a text looks like an SSH public key, so that no secret is sent by mistake. The server checks the rest. */
function checkPublicKey(text) {
  if (text.includes("\0")) throw new Error("This is not UTF-8 text. Use the .pub file, and save it as UTF-8.");
  if (/BEGIN [A-Z0-9 ]*PRIVATE KEY|PuTTY-User-Key-File-|b3BlbnNzaC1rZXktdjE/.test(text)) {
    throw new Error("This is a private key, which must stay secret. Use its public key, usually in a file that ends in .pub.");
  }
  if (text.length > MAX_KEY_FILE_BYTES) throw new Error("This is too large for an SSH public key. Use the .pub file.");
  if (!/(ssh|ecdsa)-\S+\s+AAAA|BEGIN SSH2 PUBLIC KEY/.test(text)) {
    throw new Error('This is not an SSH public key, which starts like "ssh-ed25519 AAAA". Use the .pub file.');
  }
}

/** The text of an SSH public key, which is pasted or read from a file. */
function PublicKeyField() {
  const area = useRef();
  const id = useId();
  const [load, , error] = useJob(async (file) => {
    if (!file) return; // this only clears the error
    area.current.value = "";
    const text = await file.slice(0, 2 * MAX_KEY_FILE_BYTES).text();
    checkPublicKey(text);
    area.current.value = text;
  });
  return html`
    <div class="field">
      <label for=${id}>Public key</label>
      <textarea id=${id} ref=${area} name="ssh_public_key" rows="4" required onInput=${() => load()} placeholder="ssh-ed25519 AAAA…" ...${VERBATIM} autocomplete="off" />
    </div>
    <${Field} label="Or choose its .pub file" type="file" onChange=${({ target }) => load(target.files[0])} />
    <${Problem} error=${error} />
  `;
}

async function addSshKey(user, onCreated) {
  const fields = html`<${PublicKeyField} />${limitFields("By default, the key's comment")}`;
  function submit(values) {
    checkPublicKey(values.ssh_public_key);
    return postKey({ ...values, user });
  }
  if (await showForm("Add SSH key", fields, { label: "Add", submit })) onCreated();
}

function showSftp(user, { url, fingerprints }) {
  const content = () => html`
    <p>Sign in with an SSH key that you have added, or with an API key as the password. At the first connection, your client shows one of these fingerprints.</p>
    ${url && html`<${Copyable} label="SFTP address" text=${url.replace("//", `//${encodeURIComponent(user)}@`)} />`}
    <${Copyable} label="Host key fingerprints" text=${fingerprints.join("\n")} />
  `;
  return showDialog("Connect with SFTP", content, { class: "wide" });
}

function identityOf({ id, access_key_id: accessKey, ssh_fingerprint: fingerprint }) {
  if (fingerprint) return `SSH key ${fingerprint}`;
  return accessKey ? `S3 key ${accessKey}` : `API key ${id}`;
}

/** The server records a key's use once per hour. */
function expiryOf({ expires_at: end, previous_expires_at: previousEnd }) {
  const isRotating = previousEnd && new Date(previousEnd) > new Date();
  return html`${end ? dateText(end) : "Never"}${isRotating && html`<small>The previous key works until ${dateText(previousEnd, true)}</small>`}`;
}

function lastUseOf({ last_used_at: at, never_used: isUnused }) {
  if (at) return dateText(at, true);
  return isUnused ? "Never" : "Unknown";
}

async function createKey(user, isS3, endpoints, onCreated) {
  const fields = limitFields("For example: laptop backup");
  const submit = (values) => postKey({ ...values, user, s3: isS3 });
  const created = await showForm(`New ${isS3 ? "S3" : "API"} key`, fields, { label: "Create", submit });
  if (!created) return;
  onCreated();
  const content = () => html`
    <p>Copy the key now, because it cannot be shown again.</p>
    <p class="key-access"><${KeyAccess} apiKey=${created} /></p>
    ${settingsOf(created, endpoints).map(([label, text]) => html`<${Copyable} label=${label} text=${text} />`)}
  `;
  await showOnce("Key created", content, { class: "wide" });
}

/** The keys that `useLoad` has put in `result`, each with a button that revokes it. */
export function KeyTable({ me, result, isDisabled = false }) {
  async function revoke({ id, user, label, level }) {
    const text = id === me.key_id ? "You are signed in with this key, and will be signed out." : "Programs that use it lose access.";
    const fields = html`
      <p>${text} Links that were created with it stop working.</p>
      ${id !== me.key_id && level !== "read" && html`<${Check} name="undoes" label="Then undo its changes to files, after a preview" />`}
    `;
    const submit = (values) => call("DELETE", `keys/${id}`).then(() => values);
    const chosen = await showForm(`Revoke ${label || "this key"}?`, fields, { label: "Revoke", danger: true, submit });
    if (chosen) result.reload();
    if (chosen?.undoes) await undoChanges("/", { user, kind: "key", key_id: id, label });
  }
  const columns = [
    ["Key", (key) => html`${key.label || "No label"}<small>${identityOf(key)}</small>`],
    ["Access", (key) => html`<${KeyAccess} apiKey=${key} isDisabled=${isDisabled} />`],
    ["Created", (key) => dateText(key.created_at)],
    ["Last used", lastUseOf],
    ["Expires", expiryOf],
    ["", (key) => html`<${Action} class="danger" run=${() => revoke(key)}>Revoke<//>`],
  ];
  const table = ({ keys }) => html`<${Table} label="Keys" columns=${columns} rows=${keys} keyOf=${(key) => key.id} empty="No stored keys." />`;
  return html`<${Loaded} result=${result}>${table}<//>`;
}

/** The keys of a user. `me` is who is signed in, and `heading` is the element of the title. */
export function Keys({ me, user = me.user, heading = "h2", isDisabled = false }) {
  const result = useLoad((signal) => get(urlOf("", { user }, "keys"), signal), [revoked.use()]);
  const endpoints = useLoad((signal) => get("endpoints", signal));
  const buttons = (urls) => html`
    <div class="buttons">
      <button onClick=${() => createKey(user, false, urls, result.reload)}>New API key</button>
      ${urls.s3 && html`<button onClick=${() => createKey(user, true, urls, result.reload)}>New S3 key</button>`}
      ${urls.sftp && html`<button onClick=${() => addSshKey(user, result.reload)}>Add SSH key</button>`}
      ${urls.sftp && html`<button onClick=${() => showSftp(user, urls.sftp)}>Connect with SFTP</button>`}
    </div>
  `;
  return html`
    <div class="heading"><${heading}>Keys<//><${Loaded} result=${endpoints}>${buttons}<//></div>
    <${KeyTable} me=${me} result=${result} isDisabled=${isDisabled} />
  `;
}
