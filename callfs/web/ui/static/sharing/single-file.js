// Shares or hides one file by moving it into a new folder, because only a folder has grants and covers temporary files.
// A file that has a folder to itself stays there.

import { call, ifPrivate, request, urlOf } from "../common/api.js";
import { showForm } from "../common/dialogs.js";
import { useLoad } from "../common/hooks.js";
import { join, nameOf, parentOf } from "../common/paths.js";
import { html, useState } from "../common/preact.js";
import { notify } from "../common/toasts.js";
import { Check, Field, Problem } from "../common/widgets.js";
import { isPrivate, modeWith } from "../files/kinds.js";
import { checkedName, createNewFolder, markModified } from "../files/operations.js";
import { stat } from "../files/stat.js";
import { GrantForm, setGrant, subjectText } from "./access.js";
import { ownFolderOf, suggestedName } from "./own-folder.js";
import { Losers, preview } from "./preview.js";

/**
 * @typedef {{path: string, name: string}} File
 * @typedef {{subject: string, level: string}} Grant
 * @typedef {{user: string, owner: string, level: string, private: {path: string}[], grants: (Grant & {directory: string})[], may_share?: boolean}} Access
 * @typedef {import("./own-folder.js").OwnFolder} OwnFolder
 */

/**
 * Remove a new folder that has stayed empty.
 * @param {string} folder
 * @param {Grant} [grant] a grant that the folder has, and would otherwise take to the trash
 */
async function discard(folder, grant) {
  if (grant) await setGrant(folder, grant.subject, null);
  await call("DELETE", urlOf(`${folder}/`, { permanent: true })).catch((error) => {
    if (error.status !== 403 && error.status !== 409) throw error;
    return call("DELETE", urlOf(`${folder}/`));
  });
}

/**
 * Move a file into a new folder. The move comes last, so a failure leaves only an empty folder to remove.
 * @param {File} file
 * @param {string} folder
 * @param {boolean} isClosed whether the folder is private
 * @param {Grant} [grant]
 */
async function enclose(file, folder, isClosed, grant) {
  const destination = join(folder, file.name);
  // A private folder takes over from the file's own mode, which would keep the folder's grantees out.
  const current = await stat(file.path);
  const mode = grant && isClosed && isPrivate(current) ? modeWith(current, false) : undefined;
  if (!isClosed && isPrivate(current)) throw new Error(`${file.name} has become private. Open Share again.`);
  await createNewFolder(folder, isClosed ? { "X-CallFS-Create-Mode": "0700" } : {});
  let granted;
  try {
    if (grant) await setGrant(folder, grant.subject, grant.level);
    granted = grant;
    await request("PATCH", urlOf(file.path), { json: { destination, mode }, headers: ifPrivate(isClosed && folder) });
  } catch (error) {
    // The move may have succeeded although its response was lost.
    if (granted === grant && (await stat(destination).catch(() => false))) return;
    await discard(folder, granted).catch(() => {
      throw new Error(`${/** @type {Error} */ (error).message} The new folder ${folder} could not be removed. Check it, and delete it if it is empty.`);
    });
    throw error;
  } finally {
    markModified();
  }
}

/** @param {File} file */
const losersOf = async (file) => (await preview("make_private", [{ source: file.path }])).loses;

/**
 * @param {File} file
 * @param {"shared" | "private"} purpose
 */
const folderField = (file, purpose) => html`
  <${Field} label="New folder" name="folder" initial=${suggestedName(file, purpose)} required autocomplete="off" />
`;

/**
 * Offer to move a file into a new private folder. Resolve to a true value if it has moved.
 * @param {File} file
 */
export async function hideFile(file) {
  const fields = html`
    <p>The file moves into a new private folder beside it, which also covers the temporary files of editors. Others still see the folder's name.</p>
    <${Losers} readers=${await losersOf(file)} />
    ${folderField(file, "private")}
  `;
  /** @param {{folder: string}} values */
  async function submit(values) {
    const folder = join(parentOf(file.path), checkedName(values.folder));
    await enclose(file, folder, true);
    notify(`Moved ${file.name} to the private folder ${folder}.`);
  }
  return showForm(`Hide ${file.name}`, fields, { label: "Hide", submit });
}

/**
 * Return the other users and the groups with a grant above a file. The server suggests names only to its managers.
 * @param {Access} access
 */
function granteesOf({ user, grants }) {
  const subjects = [...new Set(grants.map(({ subject }) => subject))].filter((subject) => subject !== `user:${user}`);
  /** @param {string} prefix */
  const named = (prefix) => subjects.filter((subject) => subject.startsWith(prefix)).map((subject) => subject.slice(prefix.length));
  return { users: named("user:"), groups: named("group:") };
}

/**
 * The form that shares a file by a grant on the folder that it has to itself.
 * @param {{file: File, folder: OwnFolder, onChanged: () => void}} properties
 */
function FolderGrantForm({ file, folder, onChanged }) {
  /** @type {(subject: string, level: string) => Promise<void>} */
  async function grant(subject, level) {
    // Something may have been put there since the dialog opened.
    if (!(await ownFolderOf(file.path))) throw new Error(`${file.name} or its folder has changed, so nothing was shared. Open Share again.`);
    await setGrant(folder.path, subject, level);
  }
  return html`
    <${GrantForm} path=${folder.path} grant=${grant} onChanged=${onChanged}>
      <p class="hint">This shares the folder <bdi>${nameOf(folder.path)}</bdi>, which holds only this file and its versions. Anything that is put there later is shared too.</p>
    <//>
  `;
}

/**
 * The form that shares a file with a user or group.
 * @param {{file: File, access: Access, folder: OwnFolder | null, onChanged: () => void, onMoved: () => void}} properties
 */
export function FileGrantForm({ file, access, folder, onChanged, onMoved }) {
  // A folder with another name may be a team's, and only happen to have one file today. The user must then choose it.
  const [isChosen, setChosen] = useState(false);
  const choose = (/** @type {{target: HTMLInputElement}} */ { target }) => setChosen(target.checked);
  return html`
    ${folder && !folder.isUsual && html`<${Check} label=${html`<span>Share its folder <bdi>${nameOf(folder.path)}</bdi> instead of moving the file</span>`} checked=${isChosen} onChange=${choose} />`}
    ${folder && (folder.isUsual || isChosen)
      ? html`<${FolderGrantForm} file=${file} folder=${folder} onChanged=${onChanged} />`
      : html`<${MoveAndGrantForm} file=${file} access=${access} onMoved=${onMoved} />`}
  `;
}

/**
 * The form that moves a file into a new folder, and shares that.
 * @param {{file: File, access: Access, onMoved: () => void}} properties
 */
function MoveAndGrantForm({ file, access, onMoved }) {
  const parent = parentOf(file.path);
  const manages = access.level === "manage";
  // Without manage, only the owner of a private folder can grant.
  const isClosed = !manages || access.private.some(({ path }) => path === file.path);
  const { data: losers, error } = useLoad(async () => {
    if (!isClosed) return [];
    if (access.owner !== access.user) return null;
    return losersOf(file);
  }, [isClosed]);
  if (error && error.status !== 403) return html`<${Problem} error=${error} />`;
  if (error || losers === null) return html`<p class="hint">To share this file with a person, copy it to your own folder and share the copy.</p>`;

  /** @type {(subject: string, level: string, values: {folder: string}) => Promise<void>} */
  async function grant(subject, level, values) {
    const folder = join(parent, checkedName(values.folder));
    await enclose(file, folder, isClosed, { subject, level });
    notify(`Moved ${file.name} to ${folder}, and shared that folder with ${subjectText(subject)}.`);
  }
  return losers && html`
    <${GrantForm} path=${file.path} label="Move and share" suggestions=${manages ? undefined : granteesOf(access)} grant=${grant} onChanged=${onMoved}>
      ${folderField(file, "shared")}
      <p class="hint">The file moves into this new ${isClosed && "private "}folder beside it, which is then shared. The other items here are not.${!manages && " You can choose only members of this share."}</p>
      <${Losers} readers=${losers} />
    <//>
  `;
}
