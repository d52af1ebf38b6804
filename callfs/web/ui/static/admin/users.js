// The users page: roles, groups, and usage against the quota.

import { withConfirmation } from "../account/confirmation.js";
import { usageText } from "../account/quota.js";
import { call, get } from "../common/api.js";
import { confirm, showDialog, showForm } from "../common/dialogs.js";
import { countText, numberText, sizeText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { DisplayNameField, noteDisplayNames, personText } from "../common/people.js";
import { html, useState } from "../common/preact.js";
import { notify, notifyError } from "../common/toasts.js";
import { Action, Check, Field, Loaded, Meter, Problem, Table } from "../common/widgets.js";
import { Credentials, invite, showInvitation } from "./credentials.js";
import { addMembers, checkNewGroup, isFromProvider, removeMembers } from "./groups.js";
import { addName, changeName } from "./namesakes.js";
import { changedSettings, QUOTA_SETTINGS, Settings } from "./values.js";
import { Badge, Heading, showSecret, useFilter, usePolling } from "./widgets.js";

const COUNTING_MS = 2000;
const FLAGS = {
  is_admin: "Administrator",
  is_restricted: "Restricted to their home and shared folders",
  is_disabled: "Disabled: no sign-in, keys or links",
};
const NEW_USER = { is_admin: false, is_restricted: true, groups: [], quota: {} };
const METHODS = { invitation: "An invitation link", password: "A password that you set", key: "An API key" };

const isConfigured = (account) => account.configured_keys > 0;

function Usage({ account, usage }) {
  if (!usage) return "Unknown";
  const { user } = account;
  const quota = { bytes: null, files: null, ...account.quota };
  const found = usage.get(user);
  // Firm history counts against the quota.
  const firm = found?.history?.firm_bytes ?? 0;
  const [bytes, files] = [(found?.bytes ?? 0) + firm, (found?.files ?? 0) + (found?.history?.firm_files ?? 0)];
  // The meter shows the limit that is closest to being reached.
  const shares = [[bytes, quota.bytes], [files, quota.files]].filter(([, limit]) => limit !== null);
  const share = Math.max(...shares.map(([used, limit]) => (limit ? used / limit : 1)));
  return html`
    ${usageText(bytes, quota.bytes)}
    <small>${quota.files === null ? countText(files, "file") : `${numberText(files)} of ${countText(quota.files, "file")}`}</small>
    ${firm > 0 && html`<small>Including ${sizeText(firm)} of firm history</small>`}
    ${shares.length > 0 && html`<${Meter} label="Quota of ${user}" used=${share} limit=${1} />`}
  `;
}

const role = (account) => html`
  ${account.is_admin ? "Administrator" : account.is_restricted ? "Restricted" : "User"}
  ${account.is_disabled && html` <${Badge} tone="bad">Disabled<//>`}
`;

const loadGroups = async () => (await get("groups")).groups.map((each) => each.group).filter((group) => !isFromProvider(group));

const accountFields = (account, flags, groups) => html`
  ${flags.map((name) => html`<${Check} name=${name} label=${FLAGS[name]} initial=${account[name]} />`)}
  <div class="field-row"><${Settings} settings=${QUOTA_SETTINGS} values=${account.quota} placeholder="No limit" /></div>
  ${groups.length > 0 && html`
    <fieldset class="admin-choices">
      <legend>Groups</legend>
      ${groups.map((group) => html`<${Check} name="group ${group}" label=${group} initial=${account.groups.includes(group)} />`)}
    </fieldset>
  `}
`;

/** The choice of how a new user signs in. `methods` are keys of METHODS. */
function MethodFields({ methods }) {
  const [method, setMethod] = useState(methods[0]);
  const hint = methods.length === 1 ? "Invitations and passwords require HTTPS." : undefined;
  return html`
    <${Field} name="method" label="Signs in with" hint=${hint} options=${methods.map((each) => [each, METHODS[each]])} onChange=${({ target }) => setMethod(target.value)} />
    ${method === "password" && html`
      <${Field} name="password" label="Password" type="password" autocomplete="new-password" minlength="8" maxlength="1000" hint="At least 8 characters" required />
    `}
  `;
}

/** Show the form for a new user, and then their invitation or key. Call `onAdded` as soon as the user exists. */
async function addAccount(onAdded) {
  const [groups, needsHttps] = await Promise.all([loadGroups(), get("login").catch((error) => error.status === 403)]);
  const fields = html`
    <${Field} name="user" label="User name" maxlength="64" autocomplete="off" hint="Letters without accents, digits and . _ @ -. Capitals count. They get a private home folder of this name." required />
    <${DisplayNameField} />
    <${MethodFields} methods=${needsHttps ? ["key"] : Object.keys(METHODS)} />
    ${accountFields(NEW_USER, ["is_restricted", "is_admin"], groups)}
    <${Field} name="new_group" label="Add to a new group" placeholder="For example: family" maxlength="64" autocomplete="off" />
  `;
  async function submit(values) {
    const { method, password, is_admin } = values;
    const [user, newGroup] = [values.user.trim(), values.new_group.trim()];
    if (newGroup) checkNewGroup(newGroup, groups);
    const quota = changedSettings(QUOTA_SETTINGS, {}, values);
    // An administrator cannot be restricted, so that choice overrides the preselected restriction.
    const is_restricted = values.is_restricted && !is_admin;
    const display_name = values.display_name.trim() || undefined;
    const order = { user, display_name, is_admin, is_restricted, quota, create_key: method === "key" };
    const send = (reuse_name) => withConfirmation(() => call("POST", "users", { ...order, reuse_name }));
    const { key, home, warning } = await addName("user", user, send).catch((error) => {
      // Only the name can conflict in this request. The server's advice is for the command line.
      throw error.code === "CONFLICT" ? new Error(`User ${user} already exists. Choose another name.`) : error;
    });
    // The user exists now, so the form cannot be submitted again. Each further step reports its own failure.
    const problems = warning && !home ? [warning] : [];
    if (warning && home) notifyError({ message: `Warning: ${warning}` });
    const attempt = (step, request) => request.catch((error) => void problems.push(`${step}: ${error.message}`));
    for (const group of [...groups.filter((each) => values[`group ${each}`]), newGroup].filter(Boolean)) {
      await attempt(`Group ${group}`, addMembers(group, [user]));
    }
    if (method === "password") await attempt("Password", withConfirmation(() => call("PUT", `users/${user}/password`, { password })));
    const invitation = method === "invitation" && (await attempt("Invitation", invite(user)));
    onAdded();
    if (problems.length) notifyError({ message: `${user} was added, but not completely. Use Edit or Credentials to finish.` }, problems);
    else if (method === "password") notify(`${user} was added.`);
    return { user, key, invitation };
  }
  const { user, key, invitation } = (await showForm("Add a user", fields, { label: "Add", submit })) ?? {};
  if (invitation) await showInvitation(`${user} was added`, invitation);
  if (key) await showSecret(`${user} was added`, "API key", key);
}

/** Show the form for a user. Resolve to true, unless it is canceled. */
async function editAccount(account) {
  const groups = await loadGroups();
  const flags = isConfigured(account) ? [] : Object.keys(FLAGS);
  const fields = html`
    ${isConfigured(account) && html`<p class="hint">This user is defined in the configuration, which decides their role.</p>`}
    <${DisplayNameField} initial=${account.display_name ?? ""} />
    ${accountFields(account, flags, groups)}
  `;
  async function submit(values) {
    // Only changes are sent, so that the form does not revert those of another administrator.
    const changed = flags.filter((name) => values[name] !== account[name]).map((name) => [name, values[name]]);
    if (values.display_name !== (account.display_name ?? "")) changed.push(["display_name", values.display_name]);
    const body = { ...Object.fromEntries(changed), quota: changedSettings(QUOTA_SETTINGS, account.quota, values) };
    const saved = changed.length || Object.keys(body.quota).length ? await call("PATCH", `users/${account.user}`, body) : {};
    if (saved.warning) notifyError({ message: saved.warning });
    for (const group of groups) {
      const isMember = values[`group ${group}`];
      if (isMember !== account.groups.includes(group)) await (isMember ? addMembers : removeMembers)(group, [account.user]);
    }
  }
  return showForm(`Edit ${personText(account.user)}`, fields, { label: "Save", submit });
}

async function loadAccounts(signal) {
  const found = await get("accounts", signal);
  noteDisplayNames(Object.fromEntries(found.accounts.map((each) => [each.user, each.display_name ?? ""])));
  return found;
}

async function loadUsage(signal) {
  const { users, accuracy } = await get("user-usage", signal);
  return { byUser: new Map(users.map((each) => [each.user, each])), accuracy };
}

export function Users({ me }) {
  const result = useLoad(loadAccounts);
  const usage = useLoad(loadUsage);
  const [filter, matches] = useFilter("Find a user or group");

  // A new quota makes the server count that user's files.
  usePolling(usage.reload, usage.data && usage.data.accuracy !== "current" ? COUNTING_MS : null);
  function reload() {
    result.reload();
    usage.reload();
  }

  const add = () => addAccount(reload);
  async function edit(account) {
    if (await editAccount(account)) notify(`Saved ${account.user}.`);
    // A form that was canceled after an error may have made some of its changes.
    reload();
  }
  async function remove({ user }) {
    const text = "Their keys, password, memberships and links are deleted. Their files and grants stay, in case they return. This cannot be undone.";
    if (await confirm(`Remove ${personText(user)}?`, text, "Remove", () => changeName("DELETE", `users/${user}`))) result.reload();
  }
  const showCredentials = (account) =>
    showDialog(`Credentials of ${personText(account.user)}`, () => html`<${Credentials} account=${account} me=${me} />`, { class: "wide" });

  const actions = (account) => html`
    <${Action} run=${() => edit(account)}>Edit<//>
    <button onClick=${() => showCredentials(account)}>Credentials</button>
    ${!isConfigured(account) && account.user !== me.user && html`<button class="danger" onClick=${() => remove(account)}>Remove</button>`}
  `;
  const columns = [
    ["User", (account) => html`${personText(account.user)}${isConfigured(account) && html`<small>In the configuration</small>`}`],
    ["Role", role],
    ["Groups", (account) => account.groups.join(", ") || "None"],
    ["Usage", (account) => html`<${Usage} account=${account} usage=${usage.data?.byUser} />`],
    ["", actions],
  ];
  const table = ({ accounts }) => html`
    <${Table} label="Users" columns=${columns} keyOf=${(account) => account.user} empty="No user matches."
      rows=${accounts.filter((account) => matches(personText(account.user), ...account.groups))} />
  `;
  return html`
    <${Heading} title="Users"><div class="buttons"><${Action} class="main" run=${add}>Add user<//></div><//>
    ${filter}
    <${Problem} error=${usage.error} />
    ${usage.data && usage.data.accuracy !== "current" && html`<p class="hint">The usage is still being counted.</p>`}
    <${Loaded} result=${result}>${table}<//>
  `;
}
