// One call of `get` or `getMany`, for the keys that had no hit.

import { ABSENT, type Flight, type Turn } from "./flight.js";
import { within } from "./nesting.js";
import type { Store } from "./store.js";

export type LoadMany<V> = (keys: string[]) => Promise<ReadonlyMap<string, V>>;

/**
 * Joins the flights at once, and resolves with their values. The loader is called here, so that it has its caller's
 * asynchronous context. The call never waits while it has a key to load, so two such calls can't wait for each other.
 */
export async function read<V>(
  store: Store<V>,
  flights: Flight<V>[],
  load: LoadMany<V>,
  { takesAbsence }: Pick<Turn<V>, "takesAbsence">,
): Promise<Map<string, V>> {
  const found = new Map<string, V>();
  const open = new Set<Turn<V>>();
  const released: Turn<V>[] = [];
  let wake: (() => void) | undefined;
  for (const flight of flights) {
    const turn: Turn<V> = {
      flight,
      takesAbsence,
      firstLoad: 0,
      shared: undefined,
      release() {
        released.push(turn);
        wake?.();
      },
    };
    open.add(turn);
    flight.join(turn);
  }

  try {
    while (open.size > 0) {
      if (released.length === 0) await new Promise<void>((resolve) => (wake = resolve));
      const own: Turn<V>[] = [];
      for (const turn of released.splice(0)) {
        open.delete(turn);
        const result = turn.flight.resultFor(turn);
        if (!result) own.push(turn);
        else if (result !== ABSENT) found.set(turn.flight.key, result.value);
      }
      if (own.length > 0) await loadInto(found, store, own, load);
    }
  } finally {
    for (const turn of open) turn.flight.leave(turn);
  }
  return found;
}

async function loadInto<V>(found: Map<string, V>, store: Store<V>, turns: Turn<V>[], load: LoadMany<V>) {
  const loads = turns.map((turn) => turn.flight.begin(turn));
  let values: ReadonlyMap<string, V>;
  store.counts.loads++;
  try {
    values = await within(store, () => load(turns.map((turn) => turn.flight.key)));
  } catch (error) {
    for (const begun of loads) begun.turn.flight.fail(begun);
    throw error;
  }
  for (const begun of loads) {
    const { flight } = begun.turn;
    const result = flight.succeed(begun, values.has(flight.key) ? { value: values.get(flight.key) as V } : ABSENT);
    if (result !== ABSENT) found.set(flight.key, result.value);
  }
}
