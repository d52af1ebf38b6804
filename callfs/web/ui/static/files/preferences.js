// What the file manager remembers: the view and the order in this browser, and the scroll positions in this tab.

import { session } from "../account/session.js";
import { Store } from "../common/hooks.js";

const POSITIONS_KEY = "callfs-positions";
const MAX_POSITIONS = 100;

/** A text that the browser keeps. A stored value that is not one of `choices` means the first of them. */
class Preference extends Store {
  constructor(key, choices) {
    super(choices.find((each) => each === localStorage.getItem(key)) ?? choices[0]);
    this.addEventListener("change", () => localStorage.setItem(key, this.value));
  }
}

/** The text of each order. A leading "-" reverses it. */
export const ORDERS = {
  name: "Name, A to Z",
  "-name": "Name, Z to A",
  "-mtime": "Newest first",
  mtime: "Oldest first",
  "-size": "Largest first",
  size: "Smallest first",
};

export const layout = new Preference("callfs-layout", ["list", "grid"]);
export const order = new Preference("callfs-order", Object.keys(ORDERS));
export const systemFiles = new Preference("callfs-system-files", ["hidden", "shown"]);

/** The last position in each listing, least recently changed first. */
const positions = new Map(JSON.parse(sessionStorage.getItem(POSITIONS_KEY)));
sessionStorage.removeItem(POSITIONS_KEY);
addEventListener("pagehide", () => session.value?.me && sessionStorage.setItem(POSITIONS_KEY, JSON.stringify([...positions])));

export const positionIn = (listing) => positions.get(listing.key);
export const forgetPositions = () => positions.clear();

export function rememberPosition(listing, position) {
  positions.delete(listing.key);
  positions.set(listing.key, position);
  if (positions.size > MAX_POSITIONS) positions.delete(positions.keys().next().value);
}
