// Pauses, and the limits of a call. All times are in milliseconds.

import { setTimeout as sleep } from "node:timers/promises";
import type { CallOptions } from "./options.js";

/** The default timeout. */
export const TIMEOUT = 30_000;
/** The pause before a request without an answer is repeated, and before a stream reconnects. */
export const RETRY_PAUSE = 250;
/** The pause before a stream or an invalidation that the sidecar has refused tries again. */
export const REFUSAL_PAUSE = 1_000;
/** A longer timer would fire at once. */
export const MAX_TIMER = 2 ** 31 - 1;

/** Waits for that time, or until one of the signals is aborted. With `ref` false, it keeps no process alive. */
export async function pause(
  milliseconds: number,
  signals: (AbortSignal | undefined)[],
  { ref = true } = {},
): Promise<void> {
  if (signals.some((signal) => signal?.aborted)) return;
  const ended = new AbortController();
  const end = () => ended.abort();
  for (const signal of signals) signal?.addEventListener("abort", end);
  await sleep(Math.min(milliseconds, MAX_TIMER), undefined, { signal: ended.signal, ref }).catch(() => undefined);
  for (const signal of signals) signal?.removeEventListener("abort", end);
}

/** Calls `expire`, never synchronously, when the call's time is over or its signal is aborted. Returns what stops that. */
export function onLimit({ timeout, signal }: CallOptions, expire: () => void): () => void {
  const timer = setTimeout(expire, signal?.aborted ? 0 : Math.min(timeout ?? TIMEOUT, MAX_TIMER));
  signal?.addEventListener("abort", expire);
  return () => {
    clearTimeout(timer);
    signal?.removeEventListener("abort", expire);
  };
}
