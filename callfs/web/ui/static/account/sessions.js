// Lists and ends the sessions of a user.

import { call, get } from "../common/api.js";
import { confirm } from "../common/dialogs.js";
import { dateText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { html } from "../common/preact.js";
import { Action, Loaded, Table } from "../common/widgets.js";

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
    const text = "Those browsers are signed out. API keys keep working.";
    if (await confirm(`${title}?`, text, "End sessions", () => call("DELETE", route))) result.reload();
  }
  const columns = [
    ["Device", (each) => html`${each.device || "Unknown device"}<small>${each.client_address}</small>`],
    ["Signed in", (each) => dateText(each.created_at, true)],
    ["Expires", (each) => dateText(each.expires_at, true)],
    ["", (each) => (each.is_current ? html`<span class="account-badge">This session</span>` : html`<${Action} class="danger" run=${() => end(each)}>End<//>`)],
  ];
  const table = ({ sessions }) => html`
    <${Table} label="Sessions" columns=${columns} rows=${sessions.toSorted((a, b) => b.is_current - a.is_current)} keyOf=${(each) => each.id}
      empty="No sessions. Signing in with an API key starts none." />
  `;
  return html`
    <div class="heading">
      <${heading}>Sessions<//>
      ${result.data?.sessions.some((each) => !each.is_current) && html`<button onClick=${endAll}>${title}</button>`}
    </div>
    <${Loaded} result=${result}>${table}<//>
  `;
}
