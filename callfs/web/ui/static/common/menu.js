// Pop-up menus, and toolbars that put what does not fit into one.
//
// An action is `{label, icon, run}`. It can also have `isDanger`, `isMain`, `isPressed`, and for one of several
// choices `isChecked`.

import { mount } from "./dialogs.js";
import { Icon } from "./icons.js";
import { Name } from "./name.js";
import { html, useLayoutEffect, useRef } from "./preact.js";
import { notifyError } from "./toasts.js";
import { Tool } from "./widgets.js";

const MARGIN = 8;

/** Run an action, if there is one, and report its failure. */
export const perform = (action) => (async () => action?.run())().catch(notifyError);

function Menu({ title, actions, at, onClose }) {
  const element = useRef();
  useLayoutEffect(() => {
    const menu = element.current;
    menu.showModal();
    const [width, height] = [menu.offsetWidth, menu.offsetHeight];
    // A phone ignores the position, and shows the menu at the bottom.
    menu.style.setProperty("--x", `${Math.max(Math.min(at.x, innerWidth - width - MARGIN), MARGIN)}px`);
    menu.style.setProperty("--y", `${Math.max(Math.min(at.y, innerHeight - height - MARGIN), MARGIN)}px`);
    return () => menu.close();
  }, []);
  function onKeyDown(event) {
    const items = [...element.current.querySelectorAll("button")];
    const index = items.indexOf(document.activeElement);
    const target = { ArrowDown: index + 1, ArrowUp: index - 1, Home: 0, End: -1 }[event.key];
    if (target !== undefined) items.at(target % items.length).focus();
    else if (event.key === "Tab") onClose();
    else return;
    event.preventDefault();
  }
  function dismiss(event) {
    event.preventDefault();
    // An event on the backdrop has the dialog as its target.
    if (event.target === element.current) onClose();
  }
  const item = (action) => html`
    <button
      role=${action.isChecked === undefined ? "menuitem" : "menuitemradio"} aria-checked=${action.isChecked}
      class=${action.isDanger ? "danger" : ""} onClick=${() => onClose(action)}
    >
      <${Icon} name=${action.isChecked ? "check" : action.icon} /><${Name} text=${action.label} />
    </button>
  `;
  return html`
    <dialog ref=${element} class="menu" aria-label=${title} onCancel=${dismiss} onClick=${(event) => event.target === element.current && onClose()} onContextMenu=${dismiss} onKeyDown=${onKeyDown}>
      <p aria-hidden="true"><bdi>${title}</bdi></p>
      <div role="menu" aria-label=${title}>${actions.map(item)}</div>
    </dialog>
  `;
}

/** Return the position below an element. */
export function below(element) {
  const { left, bottom } = element.getBoundingClientRect();
  return { x: left, y: bottom };
}

/** Show a menu at `{x, y}`, and run the action that the user chooses. */
export async function showMenu(title, actions, at) {
  if (actions.length) await perform(await mount((close) => html`<${Menu} ...${{ title, actions, at }} onClose=${close} />`));
}

/** A button that opens a menu. */
export const MenuButton = ({ title, actions, ...attributes }) => html`
  <${Tool} aria-haspopup="menu" onClick=${({ currentTarget }) => showMenu(title, actions, below(currentTarget))} ...${attributes} />
`;

/** The buttons for actions. With `visible`, a list of IDs, the others are in a menu. */
export function Tools({ title, actions, visible }) {
  const rest = actions.filter(({ id }) => visible && !visible.includes(id));
  const hidden = rest.length > 1 ? rest : [];
  const tool = (action) => html`
    <${Tool}
      key=${action.label} icon=${action.icon} label=${action.label} aria-pressed=${action.isPressed}
      class=${action.isDanger ? "danger" : action.isMain ? "main" : ""} onClick=${() => perform(action)}
    />
  `;
  return html`
    ${actions.filter((action) => !hidden.includes(action)).map(tool)}
    ${hidden.length > 0 && html`<${MenuButton} icon="more" label="More" title=${title} actions=${hidden} />`}
  `;
}
