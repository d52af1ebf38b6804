// Reads text files, and encodes edited text the way the file was encoded.

import { etagOf, request, urlOf } from "../common/api.js";
import { sizeText } from "../common/format.js";

export const MAX_TEXT_BYTES = 2_000_000;
const BOM = "\ufeff";
const BOM_ENCODINGS = { "255,254": "utf-16le", "254,255": "utf-16be", "239,187": "utf-8" };
const CHARSET = /charset="?([\w-]+)"?/i;
// The control characters other than white space, the escape of terminal colors, and the end-of-file mark of DOS.
const CONTROL = /[\0-\x08\x0e-\x19\x1c-\x1f]/;

const isAscii = (text) => !/[^\0-\x7f]/.test(text);

function decode(bytes, contentType) {
  // To a browser, US-ASCII means Windows-1252. A file with that label that has other characters is usually UTF-8.
  const declared = CHARSET.exec(contentType)?.[1].replace(/^(us-)?ascii$/i, "utf-8");
  for (const label of [BOM_ENCODINGS[bytes.subarray(0, 2).join()], declared, "utf-8", "windows-1252"].filter(Boolean)) {
    try {
      const decoder = new TextDecoder(label, { fatal: true, ignoreBOM: true });
      const content = decoder.decode(bytes);
      return { content, encoding: content.length === bytes.length && isAscii(content) ? "utf-8" : decoder.encoding };
    } catch {
      // The label is unknown, or the content is not in this encoding. The last one accepts any content.
    }
  }
}

/** Return `{text, etag, encoding, looksBinary, hasBom, newline, hasMixedNewlines}`. The lines of `text` end with "\n". */
export const readText = async (path, signal) => textOf(await request("GET", urlOf(path), { signal }));

/** Like `readText`, for the response to a download. */
export async function textOf(response) {
  if (Number(response.headers.get("X-CallFS-Size")) > MAX_TEXT_BYTES) {
    response.body.cancel();
    throw new Error(`Text files of more than ${sizeText(MAX_TEXT_BYTES)} cannot be shown. Download the file instead.`);
  }
  const { content, encoding } = decode(new Uint8Array(await response.arrayBuffer()), response.headers.get("Content-Type"));
  const hasBom = content.startsWith(BOM);
  const newlines = [...new Set(content.match(/\r\n?|\n/g))];
  return {
    text: content.slice(hasBom ? 1 : 0).replace(/\r\n?/g, "\n"),
    etag: etagOf(response.headers),
    encoding,
    looksBinary: CONTROL.test(content),
    hasBom,
    newline: newlines[0] ?? "\n",
    hasMixedNewlines: newlines.length > 1,
  };
}

/** Return the content type for edited text. A declared character set changes if the text no longer fits it. */
export const typeFor = (text, contentType) => (isAscii(text) ? contentType : contentType.replace(CHARSET, "charset=utf-8"));

/** Encode text as UTF-8, with the byte order mark and line endings of a result of `readText`. */
export const encodeText = (text, { hasBom, newline }) => new TextEncoder().encode((hasBom ? BOM : "") + text.replaceAll("\n", newline));
