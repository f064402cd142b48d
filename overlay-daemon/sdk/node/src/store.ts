// The entries of a cache, and the flights that fill them.

import { Entries } from "./entries.js";
import { Flight } from "./flight.js";
import { ALL, type Keys } from "./outbox.js";

export class Store<V> {
  /** It holds promises, so that a hit need not make one. */
  readonly entries: Entries<Promise<V>>;
  /** `CacheStats` describes them. */
  readonly counts = { hits: 0, misses: 0, bypassed: 0, loads: 0, flushes: 0 };
  readonly #ttl: number;
  /** The keys that are being loaded. An invalidation removes the flight, so that nobody joins it and nothing is kept. */
  readonly #flights = new Map<string, Flight<V>>();
  /** The flight of each key that bypasses the cache, until it is over. */
  readonly #bypasses = new Map<string, Flight<V>>();

  constructor(maxEntries: number, ttl: number) {
    this.entries = new Entries(maxEntries);
    this.#ttl = ttl;
  }

  drop(keys: Keys): void {
    if (keys === ALL && this.entries.size > 0) this.counts.flushes++;
    for (const map of [this.entries, this.#flights]) {
      if (keys === ALL) map.clear();
      else for (const key of keys) map.delete(key);
    }
  }

  /** A flight that is older than the `ttl` is replaced, since its result may have expired already. */
  flightFor(key: string, now: number): Flight<V> {
    const flight = this.#flights.get(key);
    return flight && now < flight.began + this.#ttl ? flight : this.#newFlight(key, this.#flights);
  }

  bypassFor(key: string): Flight<V> {
    return this.#bypasses.get(key) ?? this.#newFlight(key, this.#bypasses);
  }

  #newFlight(key: string, flights: Map<string, Flight<V>>): Flight<V> {
    const flight: Flight<V> = new Flight(key, {
      isBypass: flights === this.#bypasses,
      isAttached: () => this.#flights.get(key) === flight,
      keep: (value, loadBegan) => this.entries.set(key, Promise.resolve(value), loadBegan + this.#ttl),
      drop: () => this.drop([key]),
      forget: () => {
        if (flights.get(key) === flight) flights.delete(key);
      },
    });
    flights.set(key, flight);
    return flight;
  }
}
