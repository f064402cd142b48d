// Logs when a cache stops being current.

import { clock } from "./clock.js";
import { emitWarning } from "./transport.js";

/** Shorter outages are not logged. A cache has one whenever it starts, or its sidecar restarts. */
const LASTING = 10_000;
const CHECK_EVERY = 1_000;

/** An outage that lasts gets one line, and another at its end. The timer keeps no process alive. */
export function logOutages(topic: string, reasonNow: () => string | undefined, closed: AbortSignal): void {
  let since: number | undefined;
  let isLogged = false;

  function check(): void {
    const reason = reasonNow();
    const now = clock.now();
    since ??= now;
    if (reason === undefined) {
      if (isLogged) emitWarning(`the cache of ${topic} is current again after ${Math.round((now - since) / 1000)} s`);
      since = undefined;
      isLogged = false;
    } else if (!isLogged && now - since >= LASTING) {
      isLogged = true;
      emitWarning(`the cache of ${topic} is not current, so all reads go to its loader: ${reason}`);
    }
  }

  const timer = setInterval(check, CHECK_EVERY).unref();
  closed.addEventListener("abort", () => clearInterval(timer));
}
