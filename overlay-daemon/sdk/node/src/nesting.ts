// The loaders that the present asynchronous context is within.

import { AsyncLocalStorage } from "node:async_hooks";

/** One call of a loader. */
interface Loader {
  store: object;
}

const enclosing = new AsyncLocalStorage<Loader[]>();
/** A task that a loader starts inherits its context, and may outlive it. */
const running = new Set<Loader>();

function runningLoaders(): Loader[] {
  return enclosing.getStore()?.filter((loader) => running.has(loader)) ?? [];
}

/**
 * Whether the caller is a loader whose result could outlast the invalidation of what it reads in this store. Two caches
 * get their invalidations in any order.
 */
export function needsFreshLoad(store: object): boolean {
  return running.size > 0 && isWithinOtherThan(store);
}

/** A function with a closure allocates at each call, so this is apart from the code of a hit. */
function isWithinOtherThan(store: object): boolean {
  return runningLoaders().some((loader) => loader.store !== store);
}

/** Calls a loader of this store. */
export async function within<T>(store: object, load: () => Promise<T>): Promise<T> {
  const loader = { store };
  running.add(loader);
  try {
    return await enclosing.run([...runningLoaders(), loader], load);
  } finally {
    running.delete(loader);
  }
}
