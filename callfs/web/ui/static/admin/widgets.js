// Small components that several pages of the console use.

import { showDialog } from "../common/dialogs.js";
import { html, useState } from "../common/preact.js";
import { Copyable, Field } from "../common/widgets.js";
import { matcher } from "../common/words.js";

/** A page's title, with its buttons. */
export const Heading = ({ title, children }) => html`<div class="heading"><h1>${title}</h1>${children}</div>`;

/** A short state. `tone` is "good", "caution" or "bad", or empty for a neutral one. */
export const Badge = ({ tone = "", children }) => html`<span class="admin-badge ${tone}">${children}</span>`;

/** Show a secret that the server does not return again. `note` is an optional remark. */
export const showSecret = (title, label, secret, note) =>
  showDialog(title, (close) => html`
    <${Copyable} label=${label} text=${secret} />
    <p>Copy it now, because it cannot be shown again.</p>
    ${note && html`<p class="hint">${note}</p>`}
    <p class="buttons"><button class="main" onClick=${() => close()}>Done</button></p>
  `);

/** Return a search field, and a function that tests whether any of some texts matches it. */
export function useFilter(label) {
  const [text, setText] = useState("");
  const field = html`<${Field} label=${label} type="search" onInput=${({ target }) => setText(target.value)} />`;
  const matches = matcher(text);
  return [field, (...texts) => texts.some(matches)];
}
