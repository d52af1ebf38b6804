// Moves entries by dragging them onto a folder.

import { isWithin, parentOf } from "../common/paths.js";
import { shorten } from "../common/short-names.js";
import { notifyError } from "../common/toasts.js";
import { may } from "./kinds.js";
import { labelOf, outermost } from "./operations.js";
import { move } from "./transfer.js";

// A target cannot read the data of a drag before the drop. Each drag has its own type instead, so that one from
// another tab is not mistaken for this tab's last one.
let dragged = [];
let draggedType;

/** Return the attributes that make an entry draggable. If it is selected, the whole selection follows. */
export const dragSource = (entry, selection) => ({
  // On a touch screen, a long press opens the menu instead.
  draggable: may("delete", entry) && matchMedia("(pointer: fine)").matches,
  onDragStart({ dataTransfer }) {
    dragged = outermost(selection.has(entry.path) ? [...selection.values()] : [entry]);
    draggedType = `application/x-callfs-${crypto.getRandomValues(new Uint32Array(1))}`;
    dataTransfer.setData(draggedType, "move");
    dataTransfer.effectAllowed = "move";
    const label = Object.assign(document.createElement("div"), { className: "drag-label" });
    const text = label.appendChild(Object.assign(document.createElement("span"), { className: "short", textContent: `Move ${labelOf(dragged)}` }));
    document.body.append(label);
    shorten([text]);
    dataTransfer.setDragImage(label, 0, 0);
    setTimeout(() => label.remove());
  },
});

/** Return the attributes that make an element accept dragged entries for a folder. `DropZone` uploads dropped files. */
export function dropTarget(folder) {
  const accepts = ({ dataTransfer }) =>
    dataTransfer.types.includes(draggedType) &&
    !dragged.some(({ path }) => isWithin(folder, path)) &&
    dragged.some(({ path }) => parentOf(path) !== folder);
  const highlight = ({ currentTarget }, isOver) => currentTarget.toggleAttribute("data-drop", isOver);
  function onDragOver(event) {
    if (!accepts(event) && !event.dataTransfer.types.includes("Files")) return;
    event.preventDefault();
    highlight(event, true);
  }
  return {
    "data-folder": folder,
    onDragEnter: onDragOver,
    onDragOver,
    onDragLeave: (event) => highlight(event, false),
    onDrop(event) {
      highlight(event, false);
      if (!accepts(event)) return;
      event.preventDefault();
      move(dragged, folder).catch(notifyError);
    },
  };
}
