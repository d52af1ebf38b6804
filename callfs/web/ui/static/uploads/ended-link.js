// The page of a link that has ended. If the browser remembers an unfinished upload through it, the page shows that.

import { ownerOf } from "./link-target.js";
import { list } from "./memory.js";

const remembered = await list(await ownerOf(location.pathname.split("/").at(-1) ?? "")).catch(() => []);
const template = document.getElementById("unfinished");
if (remembered.length && template instanceof HTMLTemplateElement) {
  template.replaceWith(template.content);
  await import(new URL("../link.js", import.meta.url).href);
}
