// The web UI's entry point: the menu, and the choice of page.

import { ScannedDevice } from "./account/device-settings.js";
import { firstFolder, isLimited, resume, session, signOut } from "./account/session.js";
import { Invitation, returnFromProvider, SignIn } from "./account/sign-in.js";
import { closeDialogs } from "./common/dialogs.js";
import { useEvent, useLoad, useMedia } from "./common/hooks.js";
import { Icon, LOGO_URL } from "./common/icons.js";
import { Name } from "./common/name.js";
import { displayNames, loadDisplayNames, shortName } from "./common/people.js";
import { html, render } from "./common/preact.js";
import { hrefOf, navigate, route } from "./common/router.js";
import { BusyNotice, clearToasts, Toasts } from "./common/toasts.js";
import { Loaded } from "./common/widgets.js";
import { CopyPanel } from "./files/copies.js";
import { FileManager } from "./files/manager.js";
import { folderLink, placeOf, topmost, usePlaces } from "./files/places.js";
import { forgetPositions } from "./files/preferences.js";
import { UploadPanel, uploads } from "./uploads/panel.js";

const MAX_MENU_FOLDERS = 12;

// Each page has a function that imports its component, so that the file manager starts without them.
const PAGES = {
  shared: async () => (await import("./sharing/shared.js")).SharedPage,
  links: async () => (await import("./sharing/links.js")).LinksPage,
  trash: async () => (await import("./files/trash.js")).TrashPage,
  devices: async () => (await import("./account/devices.js")).DevicesPage,
  account: async () => (await import("./account/page.js")).AccountPage,
  admin: async () => (await import("./admin/index.js")).Admin,
};

function Page({ me, places }) {
  const { page, path, query } = route.use();
  const exists = Object.hasOwn(PAGES, page) && (page !== "admin" || me.is_admin);
  const result = useLoad(() => exists && PAGES[page](), [page]);
  if (!page || page === "recent") {
    return html`<${FileManager} ...${{ me, places, page, query }} folder=${location.hash ? path : places.home} />`;
  }
  if (!exists) return html`<div class="page"><h1>Page not found</h1></div>`;
  const view = (Component) => html`<${Component} me=${me} places=${places} page=${path.slice(1)} path=${path} query=${query} />`;
  return html`<${Loaded} result=${result}>${view}<//>`;
}

function Menu({ me, places }) {
  const { page, path } = route.use();
  const isPhone = useMedia("(max-width: 44rem)");
  const current = page || (placeOf(path, places) ?? { path: places.home }).path;
  const item = (name, icon, text) => html`
    <a id=${name} href="#${name}" aria-current=${page === name ? "page" : undefined}><${Icon} name=${icon} /><span>${text}</span></a>
  `;
  // The current folder is bold, so its name gets a new key, and is measured again.
  const folder = ({ path: target, label }, attributes) => html`
    <a key=${target} ...${folderLink(target)} aria-current=${current === target ? "page" : undefined} ...${attributes}>
      <${Icon} name="folder" /><${Name} key=${current === target} text=${label} />
    </a>
  `;
  return html`
    <nav id="menu" aria-label="Main">
      <strong><img src=${LOGO_URL} alt="" width="24" height="24" />CallFS</strong>
      ${folder({ path: places.home, label: "Files" }, { id: "files" })}
      ${item("recent", "clock", "Recent")}
      ${item("shared", "people", "Shared")}
      ${topmost(places.shared).slice(0, MAX_MENU_FOLDERS).map((each) => folder(each, { class: "shared-folder", title: each.path }))}
      ${item("links", "link", "Links")}
      ${["write", "manage"].includes(me.level) && item("trash", "trash", "Trash")}
      ${!isLimited(me) && item("devices", "phone", "Devices")}
      ${me.is_admin && item("admin", "shield", "Admin")}
      ${item("account", "user", isPhone ? "Account" : shortName(me.user))}
      <button id="sign-out" onClick=${signOut}><${Icon} name="signOut" />Sign out</button>
    </nav>
  `;
}

function Banner() {
  const { page, path } = route.use();
  const { data } = useLoad(() => import("./admin/banner.js"));
  const isHealthPage = page === "admin" && ["/", "/health"].includes(path);
  return data && !isHealthPage && html`<${data.StatusBanner} />`;
}

function Frame({ me, home }) {
  const places = usePlaces(me, home);
  displayNames.use();
  useEvent("focus", useLoad(loadDisplayNames).reload);
  return html`
    <div id="shell">
      ${me.is_admin && html`<${Banner} />`}
      <${Menu} me=${me} places=${places} />
      <main><${Page} me=${me} places=${places} /><${CopyPanel} /><${UploadPanel} /><${Toasts} /></main>
    </div>
  `;
}

function Shell({ me }) {
  const { data: home } = useLoad(async () => {
    const folder = await firstFolder(me).catch(() => "/");
    if (!location.hash && folder !== "/") navigate(hrefOf(folder), { replace: true });
    return folder;
  });
  return home ? html`<${Frame} me=${me} home=${home} />` : html`<${BusyNotice} />`;
}

function App() {
  const state = session.use();
  const { page } = route.use();
  if (page === "device") return html`<${ScannedDevice} /><${BusyNotice} />`;
  if (page === "invitation") return html`<${Invitation} /><${BusyNotice} />`;
  if (!state) return html`<${BusyNotice} />`;
  return state.me ? html`<${Shell} key=${state.me.user} me=${state.me} />` : html`<${SignIn} problem=${state.problem} /><${BusyNotice} />`;
}

// Dialogs, uploads and notifications belong to one user. Uploads and unsaved text outlast an expired session.
let user;
session.addEventListener("change", () => {
  const { me, hasExpired } = session.value;
  // The viewer would reopen on top of the editor after signing in.
  const { page, path, query } = route.value;
  if (user && me?.user !== user && query.view) navigate(hrefOf(path, { ...query, view: undefined }, page), { replace: true });
  if (hasExpired) {
    closeDialogs();
    if (uploads.busy) uploads.queue.pause();
  } else if (me?.user !== user) {
    closeDialogs({ all: true });
    uploads.setOwner(me && `${location.pathname} ${me.user}`);
    clearToasts();
    displayNames.set(new Map());
    if (user) forgetPositions();
    user = me?.user;
  }
});

render(html`<${App} />`, document.getElementById("app"));
returnFromProvider().then(() => session.value ?? resume(), resume);
