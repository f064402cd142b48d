// The overlapping loads of one key, and the callers that wait for them.

import { clock } from "./clock.js";

/** After so many milliseconds, a load may be stuck, perhaps on something that a waiter holds. */
const SLOW_LOAD = 1_000;

/** What a flight needs from its store, for its key. */
export interface Slot<V> {
  /** The cache was not current. Callers join such a flight only before its first load, and nothing is kept. */
  readonly isBypass: boolean;
  /** Whether the result is kept. An invalidation ends that, and so do `drop` and `forget`. */
  isAttached(): boolean;
  keep(value: V, loadBegan: number): void;
  /** Drops the key's entry, and detaches whichever flight it has. */
  drop(): void;
  /** The flight is over. */
  forget(): void;
}

/** One caller's place in a flight. */
export interface Turn<V> {
  readonly flight: Flight<V>;
  /** It is called once: after the first success, or when the caller must load for itself. */
  release(): void;
}

/** One key's part in a call of the loader. */
export interface Load {
  number: number;
  began: number;
  beganAttached: boolean;
}

/**
 * The callers that have missed one key. They share the first success, and never an error.
 *
 * A caller joins, and waits for its release. It then takes `first`, or else calls `begin`, and `succeed` or `fail`. One
 * that gives up before `begin` calls `leave`.
 */
export class Flight<V> {
  readonly key: string;
  readonly began = clock.now();
  readonly #slot: Slot<V>;
  readonly #waiters: Turn<V>[] = [];
  /** The callers that load, or have been released to do so. */
  #loaders = 0;
  #loadsBegun = 0;
  #newestBegan = 0;
  #first?: { value: V; number: number };
  #timer?: NodeJS.Timeout;
  #takesNewest = false;
  /** Whether its first load waits for the end of an earlier flight, whose successor it is. */
  #isHeld = false;
  #successor?: Flight<V>;

  constructor(key: string, slot: Slot<V>) {
    this.key = key;
    this.#slot = slot;
  }

  get first(): { value: V } | undefined {
    return this.#first;
  }

  get hasBegun(): boolean {
    return this.#loadsBegun > 0;
  }

  holdBehind(earlier: Flight<V>): void {
    earlier.#successor = this;
    this.#isHeld = true;
    this.#newestBegan = earlier.#newestBegan;
  }

  join(turn: Turn<V>): void {
    if (this.#loaders === 0 && !this.#isHeld) return this.#release(turn);
    this.#waiters.push(turn);
    this.#armTimer();
  }

  /** If the caller was to load, another does. */
  leave(turn: Turn<V>): void {
    const place = this.#waiters.indexOf(turn);
    if (place < 0) {
      this.#releaseOne();
      return this.#removeLoader();
    }
    this.#waiters.splice(place, 1);
    if (this.#waiters.length === 0) this.#stopTimer();
  }

  begin(): Load {
    // A bypassing load may see a newer value than the cache has or gets meanwhile, and no read may go back to that.
    if (this.#slot.isBypass) this.#slot.drop();
    return { number: this.#loadsBegun++, began: clock.now(), beganAttached: this.#slot.isAttached() };
  }

  /** Returns the value that the caller of this load gets. */
  succeed({ number, began, beganAttached }: Load, value: V): V {
    if (this.#slot.isBypass) this.#slot.drop();
    // A later load may have seen a newer value than the one that is kept, to which the next read would go back.
    if (this.#first) return this.#first.number < number ? this.#first.value : value;
    this.#first = { value, number };
    if (this.#slot.isAttached()) this.#slot.keep(value, began);
    // This load may have seen a newer value than the flight that has replaced this one.
    else if (!beganAttached) this.#slot.drop();
    this.#releaseAll();
    this.#end();
    return value;
  }

  fail(): void {
    this.#releaseAll();
    this.#removeLoader();
  }

  #armTimer(): void {
    const remaining = this.#newestBegan + SLOW_LOAD - clock.now();
    this.#timer ??= setTimeout(() => this.#releaseOne(), Math.max(remaining, 0));
  }

  #stopTimer(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  #releaseOne(): void {
    this.#stopTimer();
    // The oldest waiter must get its turn. But the newest may be the last loader itself, which reads its own key.
    const turn = this.#takesNewest ? this.#waiters.pop() : this.#waiters.shift();
    if (!turn) return;
    this.#takesNewest = !this.#takesNewest;
    this.#release(turn);
    if (this.#waiters.length > 0) this.#armTimer();
  }

  #releaseAll(): void {
    this.#stopTimer();
    for (const turn of this.#waiters.splice(0)) this.#release(turn);
  }

  #release(turn: Turn<V>): void {
    this.#isHeld = false;
    this.#loaders++;
    this.#newestBegan = clock.now();
    turn.release();
  }

  #removeLoader(): void {
    this.#loaders--;
    if (this.#loaders === 0) this.#end();
  }

  #end(): void {
    this.#slot.forget();
    const successor = this.#successor;
    this.#successor = undefined;
    if (!successor || !successor.#isHeld) return;
    if (successor.#waiters.length > 0) successor.#releaseOne();
    else successor.#end();
  }
}
