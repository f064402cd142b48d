// The loaders that the present asynchronous context is within.
//
// Such a context slows down every promise of the process. So it exists only while a loader runs, and only if the process
// has another cache. A cache that is created during a load has nothing older than that load.

import { AsyncLocalStorage } from "node:async_hooks";

/** One call of a loader. */
interface Loader {
  store: object;
}

const enclosing = new AsyncLocalStorage<Loader[]>();
/** A task that a loader starts inherits its context, and may outlive it. */
const running = new Set<Loader>();
/** The stores of the open caches, and their number. */
const open = new WeakSet<object>();
let openCount = 0;

export function noteOpened(store: object): void {
  open.add(store);
  openCount++;
}

export function noteClosed(store: object): void {
  if (open.delete(store)) openCount--;
}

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
export function within<T>(store: object, load: () => Promise<T>): Promise<T> {
  const otherCaches = openCount - (open.has(store) ? 1 : 0);
  return otherCaches > 0 ? track({ store }, load) : load();
}

async function track<T>(loader: Loader, load: () => Promise<T>): Promise<T> {
  running.add(loader);
  try {
    return await enclosing.run([...runningLoaders(), loader], load);
  } finally {
    running.delete(loader);
    if (running.size === 0) enclosing.disable();
  }
}
