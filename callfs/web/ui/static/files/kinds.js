// Classifies entries by content type, to choose an icon and a preview.

const TEXT_TYPES = /^application\/(json|xml|javascript|x-sh|x-yaml|yaml|toml|sql|x-ndjson|x-php|x-httpd-php)|[+](json|xml)$/;
const MARKDOWN = /\.(md|markdown)$/i;
// Many clients send no content type.
const EXTENSIONS = [
  ["text", /\.(md|markdown|rst|log|ini|cfg|conf|ya?ml|toml|json|csv|py|js|ts|c|h|cpp|rs|go|java|php|sh|sql|env|txt)$/i],
  ["text", /^(README|LICENSE|CHANGELOG|Dockerfile|Makefile)$/i],
  ["image", /\.(jpe?g|png|gif|webp|avif|bmp|hei[cf]|hif|tiff?)$/i],
  ["video", /\.(mp4|m4v|mov|webm)$/i],
  ["audio", /\.(mp3|m4a|aac|ogg|opus|flac|wav)$/i],
  ["pdf", /\.pdf$/i],
];

const typeOf = (entry) => (entry.content_type ?? "").split(";")[0].trim().toLowerCase();

/** Return "folder", "image", "video", "audio", "text", "pdf", or "file" for anything else. */
export function kindOf(entry) {
  if (isFolder(entry)) return "folder";
  const type = typeOf(entry);
  const [group] = type.split("/");
  if (type === "application/pdf") return "pdf";
  // Browsers give this type to TypeScript files too, and cannot play it.
  if (type === "video/mp2t") return "file";
  if (["image", "video", "audio", "text"].includes(group)) return group;
  if (TEXT_TYPES.test(type)) return "text";
  return EXTENSIONS.find(([, pattern]) => pattern.test(entry.name))?.[0] ?? "file";
}

export const isFolder = (entry) => entry.type === "directory";
export const hasThumbnail = (entry) => ["image", "video", "pdf"].includes(kindOf(entry));
export const isMarkdown = (entry) => typeOf(entry) === "text/markdown" || MARKDOWN.test(entry.name);

const hasFormat = (pattern) => (entry) => pattern.test(typeOf(entry).replace(/^image\//, ".")) || pattern.test(entry.name);
/** Return whether every browser can show a picture. */
export const isWebImage = hasFormat(/\.(jpe?g|a?png|gif|webp|avif|bmp|svg\+xml|x-icon|vnd\.microsoft\.icon)$/i);
export const isSafariOnly = hasFormat(/\.(hei[cf]|hif|tiff?)$/i);
export const mayHavePages = hasFormat(/\.tiff?$/i);
export const mayBeAnimated = hasFormat(/\.(gif|webp|apng|avif)$/i);
export const isVector = (entry) => typeOf(entry) === "image/svg+xml";

const OTHERS_MAY_READ = 0o004;
export const isPrivate = (entry) => !(parseInt(entry.mode, 8) & OTHERS_MAY_READ);

/** Return the mode of an entry after making it private or readable. */
export function modeWith(entry, wantsPrivate) {
  const mode = parseInt(entry.mode, 8);
  return (wantsPrivate ? mode & ~0o007 : mode | (isFolder(entry) ? 0o005 : OTHERS_MAY_READ)).toString(8).padStart(4, "0");
}

/** Return whether the server permits an action on an entry. */
export const may = (action, entry) => entry?.actions?.includes(action) ?? false;
