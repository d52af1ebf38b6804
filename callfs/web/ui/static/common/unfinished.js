// The work that signing out would interrupt, such as uploads and unsaved text.

const sources = new Set();

/**
 * Register a source of unfinished work. Return a function that removes it.
 * @param {() => string | false | undefined | Promise<string | false | undefined>} describe Returns a sentence while there is work.
 */
export function trackUnfinished(describe) {
  sources.add(describe);
  return () => void sources.delete(describe);
}

/** Return a sentence for each piece of unfinished work. */
export async function unfinishedWork() {
  const sentences = await Promise.all([...sources].map((describe) => describe()));
  return sentences.filter(Boolean);
}
