// The folder that receives a batch of uploads. It remembers which folders were private when the batch was queued.

import { nearestPrivate } from "../common/api.js";
import { parentOf } from "../common/paths.js";

const LOOKUP_TIMEOUT_MS = 30_000;

export class Destination {
  constructor(folder) {
    this.folder = folder;
    this.lookups = new Map();
  }

  /** Return the nearest private folder above a path, or undefined. */
  async privateAbove(path) {
    return (await this.lookUp(parentOf(path))).privateFolder;
  }

  lookUp(folder) {
    if (!this.lookups.has(folder)) {
      const lookup = this.query(folder);
      this.lookups.set(folder, lookup);
      lookup.catch(() => this.lookups.delete(folder));
    }
    return this.lookups.get(folder);
  }

  async query(folder) {
    const parent = folder === this.folder ? null : await this.lookUp(parentOf(folder));
    if (parent?.isNew) return parent;
    try {
      const found = await nearestPrivate(folder, AbortSignal.timeout(LOOKUP_TIMEOUT_MS));
      return { privateFolder: !parent || found === folder ? found : parent.privateFolder };
    } catch (error) {
      if (!parent || ![400, 403, 404].includes(error.status)) throw error;
      // The upload itself reports an invalid name or a missing permission.
      return { ...parent, isNew: error.status === 404 };
    }
  }
}
