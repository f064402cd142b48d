// The overlapping loads of one key, and the callers that wait for them.

import { clock } from "./clock.js";

/** After so many milliseconds, a load may be stuck, perhaps on something that a waiter holds. */
const SLOW_LOAD = 1_000;

/** What a flight needs from its store, for its key. */
export interface Slot<V> {
  /** The cache was not current. So nothing is kept, and a caller shares only a load that begins after it has joined. */
  readonly isBypass: boolean;
  /** Whether the result is kept. An invalidation ends that, and so do `drop` and `forget`. */
  isAttached(): boolean;
  keep(value: V, loadBegan: number): void;
  /** Drops the key's entry, and detaches whichever flight it has. */
  drop(): void;
  /** The flight is over. */
  forget(): void;
}

/** `loadMany` has left the key out. That is shared, but never kept. */
export const ABSENT = "absent";
export type Result<V> = { value: V } | typeof ABSENT;

/** One caller's place in a flight. */
export interface Turn<V> {
  readonly flight: Flight<V>;
  /** It is a call of `getMany`. For `get`, only its own loader can say what an absent key means. */
  readonly takesAbsence: boolean;
  /** The number of the first load that is fresh enough for it. The flight sets this and the next. */
  firstLoad: number;
  shared: Result<V> | undefined;
  /** It is called once: when there is a result to share, or when the caller must load for itself. */
  release(): void;
}

/** One key's part in a call of the loader. */
export interface Load<V> {
  turn: Turn<V>;
  number: number;
  began: number;
  beganAttached: boolean;
}

/**
 * The callers that have missed one key. They share the results of its loads, and never an error. While any of them
 * wait, the next load begins when the newest has ended or is slow.
 *
 * A caller joins, and waits for its release. It then takes `resultFor`, or else calls `begin`, and `succeed` or `fail`.
 * One that gives up before `begin` calls `leave`.
 */
export class Flight<V> {
  readonly key: string;
  readonly began = clock.now();
  readonly #slot: Slot<V>;
  #waiters: Turn<V>[] = [];
  /** The callers that load, or have been released to do so. */
  #loaders = 0;
  /** The last of those to be released, until it has finished. */
  #newest?: Turn<V>;
  #newestBegan = 0;
  #loadsBegun = 0;
  /** The first success ends the flight, so a bypass has none. */
  #first?: { value: V; number: number };
  #timer?: NodeJS.Timeout;
  #takesNewest = false;

  constructor(key: string, slot: Slot<V>) {
    this.key = key;
    this.#slot = slot;
  }

  join(turn: Turn<V>): void {
    turn.firstLoad = this.#slot.isBypass ? this.#loadsBegun : 0;
    if (!this.#newest) return this.#release(turn);
    this.#waiters.push(turn);
    this.#armTimer();
  }

  resultFor(turn: Turn<V>): Result<V> | undefined {
    return turn.shared ?? this.#first;
  }

  /** If the caller was to load, another does. */
  leave(turn: Turn<V>): void {
    if (turn.shared) return;
    const place = this.#waiters.indexOf(turn);
    if (place < 0) return this.#removeLoader(turn);
    this.#waiters.splice(place, 1);
    if (this.#waiters.length === 0) this.#stopTimer();
  }

  begin(turn: Turn<V>): Load<V> {
    // A bypassing load may see a newer value than the cache has or gets meanwhile, and no read may go back to that.
    if (this.#slot.isBypass) this.#slot.drop();
    return { turn, number: this.#loadsBegun++, began: clock.now(), beganAttached: this.#slot.isAttached() };
  }

  /** Returns what the caller of this load gets. */
  succeed(load: Load<V>, result: Result<V>): Result<V> {
    // A later load may have seen a newer value than the one that is kept, to which the next read would go back.
    if (this.#first) return this.#first.number < load.number ? this.#first : result;
    this.#updateSlot(load, result);
    if (result !== ABSENT && !this.#slot.isBypass) {
      this.#first = { value: result.value, number: load.number };
      this.#slot.forget();
    }
    const shares = (turn: Turn<V>) => turn.firstLoad <= load.number && (result !== ABSENT || turn.takesAbsence);
    for (const turn of this.#takeWaiters(shares)) {
      turn.shared = result;
      turn.release();
    }
    this.#removeLoader(load.turn);
    return result;
  }

  /** All who have waited for this load run their own. */
  fail(load: Load<V>): void {
    for (const turn of this.#takeWaiters((turn) => turn.firstLoad <= load.number)) this.#release(turn);
    this.#removeLoader(load.turn);
  }

  #updateSlot({ began, beganAttached }: Load<V>, result: Result<V>): void {
    // This load may have seen a newer value than the flight that is attached now.
    if (!beganAttached) return this.#slot.drop();
    if (!this.#slot.isAttached()) return;
    // After an absence, no read may go back to the row that an earlier load has seen.
    if (result === ABSENT) this.#slot.drop();
    else this.#slot.keep(result.value, began);
  }

  #takeWaiters(isTaken: (turn: Turn<V>) => boolean): Turn<V>[] {
    const taken = this.#waiters.filter(isTaken);
    this.#waiters = this.#waiters.filter((turn) => !isTaken(turn));
    return taken;
  }

  #armTimer(): void {
    if (this.#timer || this.#waiters.length === 0) return;
    const remaining = this.#newestBegan + SLOW_LOAD - clock.now();
    this.#timer = setTimeout(() => this.#releaseOne(), Math.max(remaining, 0));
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
    this.#armTimer();
  }

  #release(turn: Turn<V>): void {
    this.#loaders++;
    this.#newest = turn;
    this.#newestBegan = clock.now();
    turn.release();
  }

  #removeLoader(turn: Turn<V>): void {
    this.#loaders--;
    this.#stopTimer();
    if (turn === this.#newest) {
      this.#newest = undefined;
      this.#takesNewest = false;
      this.#releaseOne();
    }
    this.#armTimer();
    if (this.#loaders === 0) this.#slot.forget();
  }
}
