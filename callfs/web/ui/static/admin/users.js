// The users page: roles, groups, and usage against the quota.

import { call, get } from "../common/api.js";
import { confirm, showDialog, showForm } from "../common/dialogs.js";
import { countText, numberText, sizeText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { html } from "../common/preact.js";
import { notify, notifyError } from "../common/toasts.js";
import { Action, Check, Field, Loaded, Meter, Problem, Table } from "../common/widgets.js";
import { Credentials } from "./credentials.js";
import { addMembers, isFromProvider, removeMembers } from "./groups.js";
import { changedSettings, QUOTA_SETTINGS, Settings } from "./values.js";
import { Badge, Heading, showSecret, useFilter } from "./widgets.js";

const FLAGS = {
  is_admin: "Administrator",
  is_restricted: "Restricted to their home and shared folders",
  is_disabled: "Disabled: no sign-in, keys or links",
};
const NEW_USER = { user: "", is_admin: false, is_disabled: false, groups: [], quota: {} };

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
    ${sizeText(bytes)}${quota.bytes !== null && ` of ${sizeText(quota.bytes)}`}
    <small>${quota.files === null ? countText(files, "file") : `${numberText(files)} of ${countText(quota.files, "file")}`}</small>
    ${firm > 0 && html`<small>Including ${sizeText(firm)} of firm history</small>`}
    ${shares.length > 0 && html`<${Meter} label="Quota of ${user}" used=${share} limit=${1} />`}
  `;
}

const role = (account) => html`
  ${account.is_admin ? "Administrator" : account.is_restricted ? "Restricted" : "User"}
  ${account.is_disabled && html` <${Badge} tone="bad">Disabled<//>`}
`;

/** Show the form for a user, or for a new one, who has no name. Resolve to the server's response, unless it is canceled. */
async function editAccount(account) {
  const groups = (await get("groups")).groups.map((each) => each.group).filter((group) => !isFromProvider(group));
  const isNew = !account.user;
  const flags = isConfigured(account) ? [] : Object.keys(FLAGS).filter((name) => !isNew || name !== "is_disabled");
  const fields = html`
    ${isNew && html`<${Field} name="user" label="User name" maxlength="64" autocomplete="off" required />`}
    ${isConfigured(account) && html`<p class="hint">This user is defined in the configuration, which decides their role.</p>`}
    ${flags.map((name) => html`<${Check} name=${name} label=${FLAGS[name]} initial=${account[name]} />`)}
    <div class="field-row"><${Settings} settings=${QUOTA_SETTINGS} values=${account.quota} placeholder="No limit" /></div>
    ${!isNew && groups.length > 0 && html`
      <fieldset class="admin-choices">
        <legend>Groups</legend>
        ${groups.map((group) => html`<${Check} name="group ${group}" label=${group} initial=${account.groups.includes(group)} />`)}
      </fieldset>
    `}
  `;
  async function submit(values) {
    // Only changes are sent, so that the form does not revert those of another administrator.
    const changed = flags.filter((name) => values[name] !== account[name]).map((name) => [name, values[name]]);
    const body = { ...Object.fromEntries(changed), quota: changedSettings(QUOTA_SETTINGS, account.quota, values) };
    // An administrator cannot be restricted, so that choice overrides a preselected restriction.
    const is_restricted = values.is_restricted && !(values.is_admin && account.is_restricted);
    if (isNew) return call("POST", "users", { user: values.user.trim(), ...body, is_restricted });
    const saved = changed.length || Object.keys(body.quota).length ? await call("PATCH", `users/${account.user}`, body) : {};
    if (saved.warning) notifyError({ message: saved.warning });
    for (const group of groups) {
      const isMember = values[`group ${group}`];
      if (isMember !== account.groups.includes(group)) await (isMember ? addMembers : removeMembers)(group, [account.user]);
    }
  }
  return showForm(isNew ? "Add a user" : `Edit ${account.user}`, fields, { label: isNew ? "Add" : "Save", submit });
}

async function loadUsage(signal) {
  const { users, accuracy } = await get("user-usage", signal);
  return { byUser: new Map(users.map((each) => [each.user, each])), accuracy };
}

export function Users({ me }) {
  const result = useLoad((signal) => get("accounts", signal));
  const usage = useLoad(loadUsage);
  const [filter, matches] = useFilter("Find a user or group");

  async function add() {
    const created = await editAccount({ ...NEW_USER, is_restricted: (await get("accounts")).restrict_new_users });
    if (!created) return;
    result.reload();
    const note = created.warning ?? "To let them sign in with a password instead, choose Credentials.";
    await showSecret(`${created.user} was added`, "API key", created.key, note);
  }
  async function edit(account) {
    if (await editAccount(account)) notify(`Saved ${account.user}.`);
    // A form that was canceled after an error may have made some of its changes.
    result.reload();
  }
  async function remove({ user }) {
    const text = "Their keys, password, memberships and links are deleted. Their files and grants stay. This cannot be undone.";
    if (await confirm(`Remove ${user}?`, text, "Remove", () => call("DELETE", `users/${user}`))) result.reload();
  }
  const showCredentials = (account) =>
    showDialog(`Credentials of ${account.user}`, () => html`<${Credentials} account=${account} me=${me} />`, { class: "wide" });

  const actions = (account) => html`
    <${Action} run=${() => edit(account)}>Edit<//>
    <button onClick=${() => showCredentials(account)}>Credentials</button>
    ${!isConfigured(account) && account.user !== me.user && html`<button class="danger" onClick=${() => remove(account)}>Remove</button>`}
  `;
  const columns = [
    ["User", (account) => html`${account.user}${isConfigured(account) && html`<small>In the configuration</small>`}`],
    ["Role", role],
    ["Groups", (account) => account.groups.join(", ") || "None"],
    ["Usage", (account) => html`<${Usage} account=${account} usage=${usage.data?.byUser} />`],
    ["", actions],
  ];
  const table = ({ accounts }) => html`
    <${Table} label="Users" columns=${columns} keyOf=${(account) => account.user} empty="No user matches."
      rows=${accounts.filter((account) => matches(account.user, ...account.groups))} />
  `;
  return html`
    <${Heading} title="Users"><div class="buttons"><${Action} class="main" run=${add}>Add user<//></div><//>
    ${filter}
    <${Problem} error=${usage.error} />
    ${usage.data && usage.data.accuracy !== "current" && html`<p class="hint">The usage is still being counted.</p>`}
    <${Loaded} result=${result}>${table}<//>
  `;
}
