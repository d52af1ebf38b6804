// Small components that several pages of the console use.

import { showOnce } from "../account/secrets.js";
import { html, useEffect, useState } from "../common/preact.js";
import { Copyable, Field } from "../common/widgets.js";
import { matcher } from "../common/words.js";

/** A page's title, with its buttons. */
export const Heading = ({ title, children }) => html`<div class="heading"><h1>${title}</h1>${children}</div>`;

/** A short state. `tone` is "good", "caution" or "bad", or empty for a neutral one. */
export const Badge = ({ tone = "", children }) => html`<span class="admin-badge ${tone}">${children}</span>`;

/** Show a secret that the server does not return again. `note` is an optional remark. */
export const showSecret = (title, label, secret, note) =>
  showOnce(title, (close) => html`
    <${Copyable} label=${label} text=${secret} />
    <p>Copy it now, because it cannot be shown again.</p>
    ${note && html`<p class="hint">${note}</p>`}
    <p class="buttons"><button class="main" onClick=${() => close()}>Done</button></p>
  `);

/** Call `reload` at an interval while the tab is visible. An interval of null turns this off. */
export function usePolling(reload, milliseconds) {
  useEffect(() => {
    if (milliseconds === null) return;
    const timer = setInterval(() => document.hidden || reload(), milliseconds);
    return () => clearInterval(timer);
  }, [milliseconds]);
}

/** Return a search field, and a function that tests whether any of some texts matches it. */
export function useFilter(label) {
  const [text, setText] = useState("");
  const field = html`<${Field} label=${label} type="search" onInput=${({ target }) => setText(target.value)} />`;
  const matches = matcher(text);
  return [field, (...texts) => texts.some(matches)];
}
