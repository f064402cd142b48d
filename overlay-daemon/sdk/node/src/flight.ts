// The overlapping loads of one key, and the callers that wait for them.

/** After so many milliseconds, a load may be stuck, perhaps on something that a waiter holds. */
const SLOW_LOAD = 1_000;

/** What a flight needs from its cache, for its key. */
export interface Slot<V> {
  load(): V | PromiseLike<V>;
  /** Whether callers still join the flight. An invalidation ends that, and so do the other methods. */
  isAttached(): boolean;
  keep(value: V, loadBegan: number): void;
  /** Drops the key's entry, and detaches whichever flight it has. */
  drop(): void;
}

/** The callers that have missed one key. They share the first success, and never an error. */
export class Flight<V> {
  readonly began = performance.now();
  readonly #slot: Slot<V>;
  /** Each is called once: after the first success, or when it must load for itself. */
  readonly #waiters: (() => void)[] = [];
  /** The callers that load, or have been released to do so. */
  #loaders = 0;
  #loadsBegun = 0;
  #newestBegan = 0;
  #first?: { value: V; number: number };
  #timer?: NodeJS.Timeout;
  #takesNewest = false;

  constructor(slot: Slot<V>) {
    this.#slot = slot;
  }

  async join(): Promise<V> {
    if (this.#loaders === 0) this.#addLoader();
    else await this.#wait();
    // The loader is called here, so that it has its caller's asynchronous context.
    return this.#first ? this.#first.value : this.#run();
  }

  async #run(): Promise<V> {
    const number = this.#loadsBegun++;
    const began = performance.now();
    const beganAttached = this.#slot.isAttached();
    let value: V;
    try {
      value = await this.#slot.load();
    } catch (error) {
      this.#releaseAll();
      this.#loaders--;
      if (this.#loaders === 0 && this.#slot.isAttached()) this.#slot.drop();
      throw error;
    }
    // A later load may have seen a newer value than the one that is kept, to which the next read would go back.
    if (this.#first) return this.#first.number < number ? this.#first.value : value;
    this.#first = { value, number };
    if (this.#slot.isAttached()) this.#slot.keep(value, began);
    // This load may have seen a newer value than the flight that has replaced this one.
    else if (!beganAttached) this.#slot.drop();
    this.#releaseAll();
    return value;
  }

  #wait(): Promise<void> {
    return new Promise((resolve) => {
      this.#waiters.push(resolve);
      this.#armTimer();
    });
  }

  #armTimer(): void {
    const remaining = this.#newestBegan + SLOW_LOAD - performance.now();
    this.#timer ??= setTimeout(() => this.#releaseOne(), Math.max(remaining, 0));
  }

  #releaseOne(): void {
    this.#timer = undefined;
    // The oldest waiter must get its turn. But the newest may be the last loader itself, which reads its own key.
    const release = this.#takesNewest ? this.#waiters.pop() : this.#waiters.shift();
    this.#takesNewest = !this.#takesNewest;
    this.#addLoader();
    release?.();
    if (this.#waiters.length > 0) this.#armTimer();
  }

  #releaseAll(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    for (const release of this.#waiters.splice(0)) {
      this.#addLoader();
      release();
    }
  }

  #addLoader(): void {
    this.#loaders++;
    this.#newestBegan = performance.now();
  }
}
