// The web UI's entry point: the menu, and the choice of page.

import { firstFolder, resume, session, signOut } from "./account/session.js";
import { returnFromProvider, SignIn } from "./account/sign-in.js";
import { closeDialogs } from "./common/dialogs.js";
import { useLoad } from "./common/hooks.js";
import { Icon } from "./common/icons.js";
import { html, render } from "./common/preact.js";
import { hrefOf, navigate, route } from "./common/router.js";
import { clearToasts, Toasts } from "./common/toasts.js";
import { Loaded } from "./common/widgets.js";
import { CopyPanel } from "./files/copies.js";
import { FileManager } from "./files/manager.js";
import { UploadPanel, uploads } from "./uploads/panel.js";

// Each page has a function that imports its component, so that the file manager starts without them.
const PAGES = {
  shared: async () => (await import("./sharing/shared.js")).SharedPage,
  links: async () => (await import("./sharing/links.js")).LinksPage,
  trash: async () => (await import("./files/trash.js")).TrashPage,
  account: async () => (await import("./account/page.js")).AccountPage,
  admin: async () => (await import("./admin/index.js")).Admin,
};

function Page({ me, home }) {
  const { page, path, query } = route.use();
  const exists = Object.hasOwn(PAGES, page) && (page !== "admin" || me.is_admin);
  const result = useLoad(() => exists && PAGES[page](), [page]);
  if (!page) return html`<${FileManager} me=${me} folder=${location.hash ? path : home} query=${query} />`;
  if (!exists) return html`<div class="page"><h1>Page not found</h1></div>`;
  const view = (Component) => html`<${Component} me=${me} page=${path.slice(1)} path=${path} query=${query} />`;
  return html`<${Loaded} result=${result}>${view}<//>`;
}

function Menu({ me, home }) {
  const { page } = route.use();
  const item = (name, icon, text, href = `#${name}`) => html`
    <a id=${name || "files"} href=${href} aria-current=${page === name ? "page" : undefined}>
      <${Icon} name=${icon} /><span>${text}</span>
    </a>
  `;
  return html`
    <nav id="menu" aria-label="Main">
      <strong><img src="page/icon.svg" alt="" width="24" height="24" />CallFS</strong>
      ${item("", "folder", "Files", hrefOf(home))}
      ${item("shared", "people", "Shared")}
      ${item("links", "link", "Links")}
      ${["write", "manage"].includes(me.level) && item("trash", "trash", "Trash")}
      ${me.is_admin && item("admin", "shield", "Admin")}
      ${item("account", "user", me.user)}
      <button id="sign-out" onClick=${signOut}><${Icon} name="signOut" />Sign out</button>
    </nav>
  `;
}

function Shell({ me }) {
  const { data: home } = useLoad(async () => {
    const folder = await firstFolder(me).catch(() => "/");
    if (!location.hash && folder !== "/") navigate(hrefOf(folder), { replace: true });
    return folder;
  });
  return home && html`
    <div id="shell">
      <${Menu} me=${me} home=${home} />
      <main><${Page} me=${me} home=${home} /><${CopyPanel} /><${UploadPanel} /><${Toasts} /></main>
    </div>
  `;
}

function App() {
  const state = session.use();
  if (!state) return null;
  return state.me ? html`<${Shell} key=${state.me.user} me=${state.me} />` : html`<${SignIn} problem=${state.problem} />`;
}

// Dialogs, uploads and notifications belong to one user. Uploads and unsaved text outlast an expired session.
let user;
session.addEventListener("change", () => {
  const { me, hasExpired } = session.value;
  if (hasExpired) {
    closeDialogs();
    // The viewer would reopen on top of the editor after signing in.
    const { page, path, query } = route.value;
    if (user && query.view) navigate(hrefOf(path, { ...query, view: undefined }, page), { replace: true });
    if (uploads.busy) uploads.pause();
  } else if (me?.user !== user) {
    closeDialogs({ all: true });
    uploads.cancel();
    clearToasts();
    user = me?.user;
  }
});

render(html`<${App} />`, document.getElementById("app"));
returnFromProvider().then(() => session.value ?? resume(), resume);
