// Shows and changes who has access to a file or folder.

import { call, get, urlOf } from "../common/api.js";
import { confirm, showForm } from "../common/dialogs.js";
import { dateText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { displayNames, personText, shortName } from "../common/people.js";
import { html, useState } from "../common/preact.js";
import { Action, Check, Field, Form } from "../common/widgets.js";
import { DeletedAccess } from "./deleted.js";
import { resolveSubject, SubjectPicker, useSubjects } from "./picker.js";

export const LEVELS = { none: "No access", read: "Can view", append: "Can view and add", write: "Can edit", manage: "Can manage" };
const GRANTED_LEVELS = Object.entries(LEVELS).slice(1);

export const useAccess = (path) => useLoad((signal) => get(urlOf(path, {}, "grants"), signal), [path]);

export function subjectText(subject) {
  if (subject === "anyone") return "Anyone, without signing in";
  if (subject.startsWith("user:")) return personText(subject.slice("user:".length));
  return subject.replace(/^group:(.*)/s, "$1 (group)");
}

export const setGrant = (path, subject, level) => call("PATCH", urlOf(path, {}, "grants"), { grants: { [subject]: level } });

/** Say how a subject still reaches a folder or file without its own grant. */
function remainingText({ path, grants }, subject) {
  const effective = grants.filter((each) => !each.blocked_by);
  const above = effective.filter((each) => each.subject === subject && each.directory !== path).map((each) => each.directory);
  const groups = subject.startsWith("user:") ? effective.filter((each) => each.subject.startsWith("group:")) : [];
  const names = [...new Set(groups.map((each) => each.subject.slice("group:".length)))];
  const sentences = [];
  if (above.length) sentences.push(`Their access through ${[...new Set(above)].join(", ")} stays.`);
  if (names.length) sentences.push(`If they are a member of ${names.join(" or ")}, that access stays.`);
  return sentences.join(" ");
}

/** Remove a grant after a confirmation, which offers to include the subject's grants on subfolders. */
async function confirmRemoval(path, subject) {
  const access = await get(urlOf(path, { below: subject, links: false }, "grants"));
  const { true: removable = [], false: kept = [] } = Object.groupBy(access.grants_below ?? [], (each) => each.may_revoke);
  const list = (text, grants) => grants.length > 0 && html`
    <p>${text}</p>
    <ul class="items">${grants.map(({ directory, level }) => html`<li><span><bdi>${directory}</bdi><small>${LEVELS[level]}</small></span></li>`)}</ul>
  `;
  const fields = html`
    <p>${subjectText(subject)} will lose this access to ${path}. ${remainingText(access, subject)}</p>
    ${list("They also have separate access inside it:", removable)}
    ${removable.length > 0 && html`<${Check} name="includesBelow" label="Remove that access too" initial />`}
    ${list("They keep this access, which you cannot remove:", kept)}
  `;
  async function submit({ includesBelow }) {
    // The folder's own grant goes last, so that its row stays for another attempt after a failure.
    for (const { directory } of includesBelow ? removable.toReversed() : []) await setGrant(directory, subject, null);
    await setGrant(path, subject, null);
  }
  return showForm("Remove this access?", fields, { label: "Remove", danger: true, submit });
}

/**
 * List every way in: owners, grants, links and other users. A manager can remove a folder's own grants, and a writer a file's ACL.
 * The grants of `ownFolder`, which holds only the file, count as the file's own.
 */
export function AccessList({ access, mayManage, mayShare, mayWrite, ownFolder, onChanged }) {
  displayNames.use();
  const line = (who, level, note, button, index) => html`
    <li key=${`${who} ${note} ${index}`}><span><bdi>${who}</bdi><small>${LEVELS[level] ?? `Can ${level}`}${note && ` · ${note}`}</small></span>${button}</li>
  `;
  function grant({ subject, level, directory, blocked_by: blocked, allows, description, is_suspended: isSuspended }) {
    const isOwn = directory === access.path;
    const revoke = () => setGrant(directory, subject, null);
    const endsAll = subject === "anyone" && access.type === "directory" && access.grants.some((each) => each.source && each.directory === directory);
    function ask() {
      if (!endsAll) return confirmRemoval(directory, subject);
      const text = `This removes every row for anyone from ${directory}, including its bucket policy and the ACLs of all its objects. An application must publish them again.`;
      return confirm("End public access?", text, "End public access", revoke);
    }
    const remove = async () => (await ask()) && onChanged();
    const isSharersGrant = level !== "manage" && subject !== "anyone";
    const mayRemoveOwn = isOwn && (access.type === "directory" ? mayManage || (mayShare && isSharersGrant) : mayWrite);
    const mayRemove = mayRemoveOwn || (directory === ownFolder?.path && isSharersGrant);
    const button = mayRemove && html`<${Action} aria-label="Remove ${subjectText(subject)}" run=${remove}>Remove<//>`;
    if (blocked) return line(subjectText(subject), "none", `the grant on ${directory} is blocked, because ${blocked.path} is private`, button);
    if (isSuspended && description) return line(subjectText(subject), "none", `suspended by the bucket's settings: ${description}`, button);
    const who = isSuspended ? "Anyone who signs in" : subjectText(subject);
    return line(who, allows === "list" ? "list" : level, description ?? (isOwn ? "" : `from ${directory}`), button);
  }
  function link({ path, created_by: creator, kind, expires_at: expiry, has_password: hasPassword }, index) {
    const target = path === access.path ? "" : ` to ${path}`;
    const who = `Anyone with ${personText(creator)}'s link${target}${hasPassword ? " and its password" : ""}`;
    return line(who, kind === "upload" ? "upload" : "read", `until ${dateText(expiry, true)}`, null, index);
  }
  const [hidden] = access.private;
  const ownerLevel = access.owners.find((each) => each.user === access.owner)?.level ?? "none";
  const otherOwners = access.owners.filter((each) => each.user !== access.owner && each.level !== "none");
  // An owner's first grant also records one for the owner.
  const repeatsOwner = ({ subject, level }) => subject === `user:${access.owner}` && level === ownerLevel;
  // A member with whom a private folder is shared must not also appear as having no access.
  const isSuperseded = ({ subject, blocked_by: blocked }) => blocked && access.grants.some((each) => each.subject === subject && !each.blocked_by && !each.source);
  return html`
    <ul class="items" aria-label="Access">
      ${line(personText(access.owner), ownerLevel, "owner")}
      ${otherOwners.map(({ user, level, path }) => line(personText(user), level, `owner of ${path}`))}
      ${access.grants.filter((each) => !repeatsOwner(each) && !isSuperseded(each)).map(grant)}
      ${access.public_below?.map((path) => line(subjectText("anyone"), "read", `only ${path}`))}
      ${access.links.map(link)}
      ${access.signing_keys?.map(({ id, user, level }) => line("Token holders", level, `signing key ${id} of ${user}`))}
      ${line("Administrators", "manage")}
      ${line("Other users", access.others_level, hidden ? (hidden.path === access.path ? "private" : `${hidden.path} is private`) : "unless they are restricted")}
    </ul>
    ${access.type === "directory" && html`<${DeletedAccess} path=${access.path} mayManage=${mayManage} />`}
  `;
}

/**
 * A form that grants a level on a folder to a user or group, or changes the level that they have.
 * `grant(subject, level, values)` replaces that request, `suggestions` replace the server's, and `children` are further fields.
 */
export function GrantForm({ path, mayManage, onChanged, suggestions, children, label = "Grant access", grant = (subject, level) => setGrant(path, subject, level) }) {
  const offered = useSubjects(path);
  const subjects = suggestions ?? offered;
  const [subject, setSubject] = useState({ name: "" });
  async function submit({ level, ...values }) {
    const lookUp = (name) => suggestions ?? get(urlOf(path, { name }, "subjects"));
    const { kind, name } = await resolveSubject(subject, subjects, lookUp);
    const isDisplayName = subjects.users.some((user) => shortName(user).toLowerCase() === name.toLowerCase());
    let advice = name.includes(" ") ? " Enter their user name, which has no spaces." : "";
    if (isDisplayName) advice = " Choose the person from the suggestions, or enter their user name.";
    // The server's advice is for the command line.
    await grant(`${kind}:${name}`, level, values).catch((error) => {
      throw error.details?.unknown_subject ? new Error(`There is no ${kind} named ${name}.${advice}`) : error;
    });
    setSubject({ name: "" });
    onChanged();
  }
  return html`
    <${Form} label=${label} submit=${submit}>
      <div class="field-row">
        <${SubjectPicker} label="Add a person or group" subjects=${subjects} value=${subject} onChange=${setSubject} />
        <${Field} label="Access level" name="level" options=${GRANTED_LEVELS.filter(([level]) => mayManage || level !== "manage")} />
      </div>
      ${children}
    <//>
  `;
}
