// Lists and ends the sessions of a user.

import { call, get } from "../common/api.js";
import { showForm } from "../common/dialogs.js";
import { dateText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { html } from "../common/preact.js";
import { Action, Loaded, Table } from "../common/widgets.js";
import { RevocationFields, revokeChosen } from "./revocation.js";

/** The sessions of a user. `heading` is the element of the title, and a change of `revision` reloads them. */
export function Sessions({ me, user = me.user, heading = "h2", revision }) {
  const route = `users/${user}/sessions`;
  const result = useLoad((signal) => get(route, signal), [revision]);
  const title = user === me.user ? "End all other sessions" : "End all sessions";
  async function end({ id }) {
    await call("DELETE", `${route}/${id}`).catch((error) => error.status === 404 || Promise.reject(error));
    result.reload();
  }
  async function endAll() {
    const fields = html`<p>Those browsers are signed out.</p><${RevocationFields} user=${user} />`;
    async function submit(choices) {
      await call("DELETE", route);
      await revokeChosen(user, choices);
    }
    if (await showForm(`${title}?`, fields, { label: "End sessions", danger: true, submit })) result.reload();
  }
  const columns = [
    ["Device", (each) => html`${each.device || "Unknown device"}<small>${each.client_address}</small>`],
    ["Signed in", (each) => dateText(each.created_at, true)],
    ["Expires", (each) => dateText(each.expires_at, true)],
    ["", (each) => (each.is_current ? html`<span class="account-badge">This session</span>` : html`<${Action} class="danger" run=${() => end(each)}>End<//>`)],
  ];
  const table = ({ sessions }) => html`
    <${Table} label="Sessions" columns=${columns} rows=${sessions.toSorted((a, b) => b.is_current - a.is_current)} keyOf=${(each) => each.id}
      empty="No sessions." />
    <p class="hint">An API key also opens this web UI, without a password or code. Such a browser is not listed here. To sign it out, revoke the key.</p>
  `;
  return html`
    <div class="heading">
      <${heading}>Sessions<//>
      ${result.data && html`<button onClick=${endAll}>${title}</button>`}
    </div>
    <${Loaded} result=${result}>${table}<//>
  `;
}
