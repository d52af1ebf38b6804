// Loads a picture or a video of the viewer again if a busy server may have refused it, and finds other refusals.

import { request } from "../common/api.js";
import { sentence } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { useState } from "../common/preact.js";

/**
 * Return the state of an element that loads a URL. An element does not reveal why it has failed, so a script
 * requests the URL, which waits for a busy server. If that succeeds, the element gets a second attempt.
 *
 * Render the element unless `isWaiting`, or unless `refusal` says why the server does not send the file. It calls
 * `retry` after an error, which returns false if the failure is final.
 * @param {string | undefined} url
 */
export function useRetry(url) {
  const [retried, setRetried] = useState();
  const isRetried = url !== undefined && retried === url;
  const { data, error } = useLoad(async (/** @type {AbortSignal} */ signal) => {
    // A HEAD request or a short range would not be queued.
    if (isRetried) await (await request("GET", new URL(url), { signal })).body?.cancel();
    return true;
  }, [url, isRetried]);
  function retry() {
    setRetried(url);
    return !isRetried;
  }
  // The original may still load if only its thumbnail fails.
  const isRefused = error && (error.isBusy || !new URL(url ?? "").searchParams.has("thumbnail"));
  return { retry, isWaiting: isRetried && !data && !error, refusal: isRefused ? sentence(error.message) : undefined };
}
