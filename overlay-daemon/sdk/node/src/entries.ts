// The entries of a cache, in the order of their use.

interface Link {
  older: Link;
  newer: Link;
}

interface Entry<V> extends Link {
  key: string;
  value: V;
  expires: number;
}

/** A map that evicts its least recently used entry. It has a list, since reordering a `Map` slows down with its size. */
export class Entries<V> {
  /** How many entries the capacity has pushed out. */
  evictions = 0;
  readonly #capacity: number;
  readonly #entries = new Map<string, Entry<V>>();
  /** It closes the list to a ring, between the newest entry and the oldest. */
  readonly #anchor = {} as Link;

  constructor(capacity: number) {
    this.#capacity = capacity;
    this.clear();
  }

  get size(): number {
    return this.#entries.size;
  }

  get(key: string, now: number): V | undefined {
    const entry = this.#entries.get(key);
    if (entry === undefined) return undefined;
    if (now >= entry.expires) {
      this.delete(key);
      return undefined;
    }
    if (entry.newer !== this.#anchor) {
      unlink(entry);
      this.#append(entry);
    }
    return entry.value;
  }

  set(key: string, value: V, expires: number): void {
    this.delete(key);
    const entry = { key, value, expires, older: this.#anchor, newer: this.#anchor };
    this.#entries.set(key, entry);
    this.#append(entry);
    if (this.#entries.size <= this.#capacity) return;
    this.delete((this.#anchor.newer as Entry<V>).key);
    this.evictions++;
  }

  delete(key: string): void {
    const entry = this.#entries.get(key);
    if (!entry) return;
    unlink(entry);
    this.#entries.delete(key);
  }

  clear(): void {
    this.#entries.clear();
    this.#anchor.older = this.#anchor;
    this.#anchor.newer = this.#anchor;
  }

  #append(entry: Link): void {
    entry.older = this.#anchor.older;
    entry.newer = this.#anchor;
    entry.older.newer = entry;
    this.#anchor.older = entry;
  }
}

function unlink({ older, newer }: Link): void {
  older.newer = newer;
  newer.older = older;
}
