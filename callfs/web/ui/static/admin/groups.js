// The groups page.

import { call, get } from "../common/api.js";
import { confirm, showDialog, showForm } from "../common/dialogs.js";
import { numberText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { personText } from "../common/people.js";
import { html } from "../common/preact.js";
import { Action, Field, Form, Loaded, Table } from "../common/widgets.js";
import { addName, changeName } from "./namesakes.js";
import { Heading, useFilter } from "./widgets.js";

const MAX_NAMES = 8;

/** Return whether the identity provider determines a group's members. */
export const isFromProvider = (group) => group.startsWith("oidc:");

/** Throw unless a name is valid and differs from those of `existing`, whose access its members would otherwise get. */
export function checkNewGroup(name, existing) {
  if (!/^(?!\.\.?$)[\w.@-]{1,64}$/.test(name)) throw new Error("A group's name can have only letters without accents, digits and . _ @ -.");
  if (existing.includes(name)) throw new Error(`The group ${name} already exists.`);
}

export const addMembers = (group, members) =>
  addName("group", group, (reuse_name) => changeName("POST", "groups", { group, members, reuse_name }));
export const removeMembers = (group, members) => call("POST", `groups/${group}/remove-members`, { members });

const namesIn = (text) => text.split(/[\s,]+/).filter(Boolean);
const NAMES_HINT = "User names, separated by commas or spaces";

function membersText({ members }) {
  const more = members.length > MAX_NAMES ? ` and ${numberText(members.length - MAX_NAMES)} more` : "";
  return members.length ? members.slice(0, MAX_NAMES).map(personText).join(", ") + more : "None";
}

function Members({ group }) {
  const result = useLoad(async (signal) => (await get("groups", signal)).groups.find((each) => each.group === group)?.members ?? []);
  async function add({ members }, form) {
    await addMembers(group, namesIn(members));
    form.reset();
    result.reload();
  }
  async function remove(user) {
    const text = `${personText(user)} loses the access that is granted to ${group}.`;
    if (await confirm(`Remove ${personText(user)} from ${group}?`, text, "Remove", () => removeMembers(group, [user]))) result.reload();
  }
  const columns = [["Member", personText]];
  if (!isFromProvider(group)) columns.push(["", (user) => html`<${Action} class="danger" run=${() => remove(user)}>Remove<//>`]);
  return html`
    ${isFromProvider(group)
      ? html`<p class="hint">The identity provider determines the members of this group.</p>`
      : html`<${Form} label="Add" submit=${add}><${Field} name="members" label="New members" hint=${NAMES_HINT} required /><//>`}
    <${Loaded} result=${result}>
      ${(members) => html`<${Table} label="Members" columns=${columns} rows=${members} keyOf=${String} empty="No members." />`}
    <//>
  `;
}

export function Groups() {
  const result = useLoad((signal) => get("groups", signal));
  const [filter, matches] = useFilter("Find a group or member");

  async function create() {
    const fields = html`
      <${Field} name="group" label="Name" maxlength="64" required />
      <${Field} name="members" label="Members" hint=${NAMES_HINT} />
    `;
    async function submit(values) {
      const [name, { groups }] = [values.group.trim(), await get("groups")];
      checkNewGroup(name, groups.map((each) => each.group));
      await addMembers(name, namesIn(values.members));
    }
    if (await showForm("Create a group", fields, { label: "Create", submit })) result.reload();
  }
  async function showMembers(group) {
    await showDialog(`Members of ${group}`, () => html`<${Members} group=${group} />`);
    result.reload();
  }
  async function remove(group) {
    const text = "Its members lose the access that is granted to it. The grants stay, and apply again only if you let the group return.";
    if (await confirm(`Delete the group ${group}?`, text, "Delete", () => changeName("DELETE", `groups/${group}`))) result.reload();
  }

  const actions = ({ group }) => html`
    <button onClick=${() => showMembers(group)}>Members</button>
    ${!isFromProvider(group) && html`<button class="danger" onClick=${() => remove(group)}>Delete</button>`}
  `;
  const columns = [["Group", (each) => each.group], ["Members", membersText], ["", actions]];
  const table = ({ groups }) => html`
    ${groups.length > 0 && filter}
    <${Table} label="Groups" columns=${columns} keyOf=${(each) => each.group}
      rows=${groups.filter((each) => matches(each.group, ...each.members.map(personText)))}
      empty=${groups.length ? "No group matches." : "No groups. A folder can be shared with all members of a group."} />
  `;
  return html`
    <${Heading} title="Groups"><button class="main" onClick=${create}>Create group</button><//>
    <${Loaded} result=${result}>${table}<//>
  `;
}
