// Classifies files by content type to choose an icon and a preview.

const KINDS = {
  image: { icon: "image", view: "image" },
  video: { icon: "film", view: "film" },
  audio: { icon: "sound", view: "sound" },
  text: { icon: "text", view: "text" },
  pdf: { icon: "text", view: "pdf" },
  other: { icon: "file", view: null },
};
const TEXT_TYPES = /^application\/(json|xml|javascript|x-sh|x-yaml|toml|sql|x-ndjson)|[+](json|xml)$/;
// Many clients send no content type.
const EXTENSIONS = [
  ["text", /\.(md|rst|log|ini|cfg|conf|ya?ml|toml|json|csv|py|js|ts|c|h|cpp|rs|go|java|sh|sql|txt)$/i],
  ["image", /\.(jpe?g|png|gif|webp|avif|bmp)$/i],
  ["video", /\.(mp4|m4v|mov|webm)$/i],
  ["audio", /\.(mp3|m4a|aac|ogg|opus|flac|wav)$/i],
  ["pdf", /\.pdf$/i],
];

export function kindOf(entry) {
  const type = (entry.content_type ?? "").split(";")[0].trim().toLowerCase();
  if (type === "application/pdf") return KINDS.pdf;
  const kind = KINDS[type.split("/")[0]];
  if (kind) return kind;
  if (TEXT_TYPES.test(type)) return KINDS.text;
  return KINDS[EXTENSIONS.find(([, pattern]) => pattern.test(entry.name))?.[0] ?? "other"];
}
