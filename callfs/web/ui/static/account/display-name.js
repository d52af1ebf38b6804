// The user's own display name.

import { call } from "../common/api.js";
import { showForm } from "../common/dialogs.js";
import { DisplayNameField, displayNames, noteDisplayNames } from "../common/people.js";
import { html } from "../common/preact.js";

/** @param {{user: string, mayChange: boolean}} properties */
export function DisplayName({ user, mayChange }) {
  const current = displayNames.use().get(user);
  /** @param {{display_name: string}} values */
  async function submit(values) {
    const saved = await call("PATCH", "me", values);
    noteDisplayNames({ [user]: saved.display_name });
  }
  const change = () => showForm("Change display name", html`<${DisplayNameField} initial=${current} />`, { label: "Save", submit });
  return html`
    <div class="setting">
      <div><strong>Display name</strong><p><bdi>${current || "None. Other people see your user name."}</bdi></p></div>
      ${mayChange && html`<button aria-label="Change display name" onClick=${change}>Change</button>`}
    </div>
  `;
}
