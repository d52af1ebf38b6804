// The icon of an entry. Each family of formats has its own shape and color.

import { html } from "../common/preact.js";
import { kindOf } from "./kinds.js";

const SHEET = "M6.5 2H14l6 6v12.5a1.5 1.5 0 0 1-1.5 1.5h-12A1.5 1.5 0 0 1 5 20.5v-17A1.5 1.5 0 0 1 6.5 2z";
const SQUARE = "M5 3h14a2 2 0 0 1 2 2v14a2 2 0 0 1-2 2H5a2 2 0 0 1-2-2V5a2 2 0 0 1 2-2z";
const FOLDER = "M2 6a2 2 0 0 1 2-2h5l2 2.5h9a2 2 0 0 1 2 2V18a2 2 0 0 1-2 2H4a2 2 0 0 1-2-2z";

/** The color, the filled shape and the white lines of each icon, on a 24 by 24 grid. */
const ICONS = {
  folder: ["#4a8cf0", FOLDER, ""],
  image: ["#0f9d9d", SQUARE, "M6.5 16.5l3.5-4 3 3 2-2 2.5 3M15.5 8.5h.01"],
  video: ["#8e54d9", SQUARE, "M10 8.5l5.5 3.5-5.5 3.5z"],
  audio: ["#d9488f", SQUARE, "M13 15V7l3.5 1.5M13 15a2 2 0 1 1-4 0 2 2 0 0 1 4 0z"],
  pdf: ["#dc3d32", SHEET, "M12 9.5c.5 4-2 8-3.8 8.5 1.5-2.3 6-3.5 8.8-2.5-2.5.5-4.5-2.5-5-6z"],
  document: ["#2b63c9", SHEET, "M8.5 11l1.7 6.5 2.3-5 2.3 5 1.7-6.5"],
  spreadsheet: ["#1e8e4e", SHEET, "M8.5 11h8v7h-8zM8.5 14.5h8M12.5 11v7"],
  slides: ["#e07514", SHEET, "M8.5 11h8v5h-8zM12.5 16v2.5"],
  archive: ["#a67c2e", SHEET, "M11 5h1M11 8h1M11 11h1M10 14h3v4h-3z"],
  code: ["#5560b8", SHEET, "M11 11.5l-2.5 3 2.5 3M14 11.5l2.5 3-2.5 3"],
  text: ["#66758a", SHEET, "M9 11h7M9 14.5h7M9 18h4"],
  file: ["#98a1ad", SHEET, ""],
};
const FAMILIES = [
  ["document", /\.(docx?|docm|dotx|odt|rtf|pages|epub)$/i],
  ["spreadsheet", /\.(xlsx?|xlsm|ods|numbers|csv|tsv)$/i],
  ["slides", /\.(pptx?|ppsx|odp)$/i],
  ["archive", /\.(zip|7z|rar|tar|t?gz|bz2|xz|zst|iso|dmg|deb)$/i],
  ["code", /\.(py|m?js|tsx?|c|h|cpp|cs|rs|go|java|kt|rb|php|sh|sql|html?|css|xml|json|ya?ml|toml)$|^(Dockerfile|Makefile)$/i],
];

export function FileIcon({ entry }) {
  const kind = kindOf(entry);
  const family = (kind !== "folder" && FAMILIES.find(([, pattern]) => pattern.test(entry.name))?.[0]) || kind;
  const [color, shape, lines] = ICONS[family] ?? ICONS.file;
  return html`
    <svg class="file-icon" data-family=${family} viewBox="0 0 24 24" aria-hidden="true"><path fill=${color} d=${shape} /><path d=${lines} /></svg>
  `;
}
