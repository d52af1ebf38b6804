// Line icons on a 24 by 24 grid.

import { html } from "./preact.js";

export const LOGO_URL = new URL("../icon.svg", import.meta.url).href;

const PATHS = {
  folder: "M3 6a2 2 0 0 1 2-2h4l2 2.5h8a2 2 0 0 1 2 2V18a2 2 0 0 1-2 2H5a2 2 0 0 1-2-2z",
  file: "M6 3h8l5 5v13H6zM14 3v5h5",
  image: "M4 4h16v16H4zM4 17l5-5 4 4 3-3 4 4M15.5 8.5h.01",
  video: "M4 5h16v14H4zM10 9l5 3-5 3z",
  audio: "M9 18V6l10-2v12M9 18a2.5 2.5 0 1 1-5 0 2.5 2.5 0 0 1 5 0zM19 16a2.5 2.5 0 1 1-5 0 2.5 2.5 0 0 1 5 0z",
  text: "M6 3h12v18H6zM9 8h6M9 12h6M9 16h4",
  newFolder: "M3 5h6l2 2.5h10V20H3zM12 11v6M9 14h6",
  newFile: "M6 3h8l5 5v13H6zM12.5 11v6M9.5 14h6",
  upload: "M12 16V4M7 9l5-5 5 5M4 20h16",
  uploadFolder: "M3 5h6l2 2.5h10V20H3zM12 17v-6M9.5 13.5 12 11l2.5 2.5",
  download: "M12 4v12M7 11l5 5 5-5M4 20h16",
  link: "M9 15l6-6M11 6.5l1.5-1.5a4.6 4.6 0 0 1 6.5 6.5L17.5 13M13 17.5 11.5 19A4.6 4.6 0 0 1 5 12.5L6.5 11",
  people: "M9 11a3 3 0 1 0 0-6 3 3 0 0 0 0 6zM3 19a6 5.5 0 0 1 12 0M16 5.3a3 3 0 0 1 0 5.4M18 14.3a5.5 5.5 0 0 1 3 4.7",
  user: "M12 12a4 4 0 1 0 0-8 4 4 0 0 0 0 8zM5 21a7 6 0 0 1 14 0",
  phone: "M8 3h8a2 2 0 0 1 2 2v14a2 2 0 0 1-2 2H8a2 2 0 0 1-2-2V5a2 2 0 0 1 2-2zM11 18h2",
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5",
  edit: "M4 20l1-4.5L16.5 4 20 7.5 8.5 19zM14 6.5l3.5 3.5",
  move: "M3 5h6l2 2.5h10V20H3zM8 14h8M13 11l3 3-3 3",
  copy: "M8 8h12v12H8zM16 8V4H4v12h4",
  info: "M12 21a9 9 0 1 0 0-18 9 9 0 0 0 0 18zM12 11v5M12 8h.01",
  grid: "M4 4h7v7H4zM13 4h7v7h-7zM4 13h7v7H4zM13 13h7v7h-7z",
  list: "M4 6h16M4 12h16M4 18h16",
  lock: "M6 11h12v9H6zM8.5 11V8a3.5 3.5 0 0 1 7 0v3",
  shield: "M12 3l8 3v6c0 4.5-3.5 7.5-8 9-4.5-1.5-8-4.5-8-9V6zM9 12l2 2 4-4",
  search: "M11 18a7 7 0 1 0 0-14 7 7 0 0 0 0 14zM16 16l5 5",
  clock: "M12 21a9 9 0 1 0 0-18 9 9 0 0 0 0 18zM12 7v5l3.5 2",
  undo: "M8 5 4 9l4 4M4 9h10.5a5.5 5.5 0 0 1 0 11H9",
  sort: "M8 4v16M4 16l4 4 4-4M16 20V4M12 8l4-4 4 4",
  check: "M5 12.5l4.5 4.5L19 7.5",
  more: "M11.4 5h1.2v1h-1.2zM11.4 11.5h1.2v1h-1.2zM11.4 18h1.2v1h-1.2z",
  ellipsis: "M5 11.4v1.2h1v-1.2zM11.5 11.4v1.2h1v-1.2zM18 11.4v1.2h1v-1.2z",
  close: "M6 6l12 12M18 6 6 18",
  previous: "M15 5l-7 7 7 7",
  next: "M9 5l7 7-7 7",
  fullSize: "M4 9V4h5M15 4h5v5M20 15v5h-5M9 20H4v-5",
  play: "M8 5l11 7-11 7z",
  signOut: "M10 4H5v16h5M10 12h10M16 8l4 4-4 4",
};

export const Icon = ({ name }) => html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
