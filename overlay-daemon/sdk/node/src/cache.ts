// A read-through cache whose keys are dropped by messages.

import { inspect, isDeepStrictEqual, types } from "node:util";
import { clock } from "./clock.js";
import type { Connection } from "./connection.js";
import { matches, wellFormed } from "./encoding.js";
import { OverlayError } from "./error.js";
import { Exchange } from "./exchange.js";
import { Flight } from "./flight.js";
import { needsFreshLoad } from "./nesting.js";
import { CALL, type CallOptions, checkOptions } from "./options.js";
import { logOutages } from "./outage.js";
import { ALL, CLEAR, type Keys, Outbox } from "./outbox.js";
import { read } from "./read.js";
import { HEARTBEAT_LIFETIME, isHeartbeat } from "./relay.js";
import { Store } from "./store.js";
import { Stream } from "./stream.js";
import { type CloudEvent, GAP, handleNotice, isIsolated, packed } from "./subscription.js";
import type { Transport } from "./transport.js";

/** It limits the harm of an invalidation that never comes. */
const DEFAULT_TTL = 3_600_000;

export interface CacheOptions<V = never> {
  /** Loads several keys at once for `getMany`. It leaves out the keys that have no value. */
  loadMany?: (keys: string[]) => ReadonlyMap<string, V> | PromiseLike<ReadonlyMap<string, V>>;
  /** Beyond this number, the least recently used entry is evicted. The default is 10,000. */
  maxEntries?: number;
  /** The lifetime of an entry, in milliseconds. The default is one hour. With `Infinity`, it has no end. */
  ttl?: number;
  /** The cache is current only while a relay vouches that it has passed on every change of the database. */
  requireRelay?: boolean;
}

/**
 * What a cache has done. Each key of a read counts once under one of the first three.
 *
 * A cache's `stats` has the others too. They are not enumerable, so deep comparisons and spreading ignore them, but
 * `JSON.stringify` and `console.log` show them.
 */
export interface CacheStats {
  /** The cache had the key. */
  hits: number;
  /** The cache lacked the key, so the caller loaded it or shared a load. */
  misses: number;
  /** The cache was not current, or was read from within another cache's loader. */
  bypassed: number;
  /** How many it has now. */
  entries?: number;
  /** The entries that `maxEntries` has pushed out. */
  evictions?: number;
  /** The calls of either loader. */
  loads?: number;
  /** How often it was emptied while it had entries. */
  flushes?: number;
  /** The invalidated keys that the mesh has yet to accept. A `clear` counts as one. */
  unsentKeys?: number;
}

/** Understands an array of strings, and a pack of such arrays and strings. Any other message stands for all keys. */
function invalidatedKeys(event: CloudEvent): Keys {
  const keys = packed(event)?.flat() ?? event.data;
  return Array.isArray(keys) && keys.every((key) => typeof key === "string") ? keys : ALL;
}

function isClear(data: unknown): boolean {
  return typeof data === "object" && data !== null && isDeepStrictEqual({ ...data }, CLEAR);
}

function checkValues<V>(values: ReadonlyMap<string, V>, keys: string[]): ReadonlyMap<string, V> {
  if (!types.isMap(values)) throw new TypeError("loadMany must return a Map from each key to its value");
  // With the numbers of a database, or another spelling, a key would seem to be absent.
  if (values.keys().some((key) => typeof key !== "string")) {
    throw new TypeError("the keys of a cache are strings: convert those that loadMany returns");
  }
  const [lacking] = keys.filter((key) => !values.has(key)).sort();
  if (lacking === undefined) return values;
  const [added] = [...new Set(values.keys()).difference(new Set(keys))].sort();
  if (added === undefined) return values;
  throw new RangeError(
    `the result of loadMany lacks the key "${lacking}" and adds "${added}": ` +
      "return only the keys that it was given, in the same spelling",
  );
}

/** Programs compare whole stats, and take each enumerable member for a count of reads. */
function snapshot(all: Required<CacheStats>): Required<CacheStats> {
  const stats = { ...all };
  const { hits, misses, bypassed } = all;
  for (const name of Object.keys(all)) {
    Object.defineProperty(stats, name, { enumerable: name in { hits, misses, bypassed } });
  }
  return Object.defineProperties(stats, { toJSON: { value: () => all }, [inspect.custom]: { value: () => all } });
}

/** The stores of each client's open caches, with their topics. */
const openStores = new WeakMap<Transport, Map<Pick<Store<unknown>, "drop">, string>>();

/** A read-through cache. */
export class Cache<V> {
  readonly #transport: Transport;
  readonly #stream: Stream<CloudEvent>;
  readonly #outbox: Outbox;
  readonly #topic: string;
  readonly #load: (key: string) => V | PromiseLike<V>;
  readonly #loadMany: CacheOptions<V>["loadMany"];
  readonly #store: Store<V>;
  #position = "";
  /** Until when the last heartbeat counts. It is infinite if the cache needs none. */
  #vouchedUntil: number;

  /** @internal */
  constructor(
    transport: Transport,
    topic: string,
    load: (key: string) => V | PromiseLike<V>,
    options: CacheOptions<V>,
  ) {
    const maxEntries = options.maxEntries ?? 10_000;
    const ttl = options.ttl ?? DEFAULT_TTL;
    if (!(maxEntries >= 1 && ttl > 0))
      throw new RangeError("maxEntries and ttl must be positive: for entries without an end, pass ttl: Infinity");
    // One topic's relay would vouch for all the others.
    if (options.requireRelay && topic.endsWith("*"))
      throw new TypeError("a cache that requires a relay needs that relay's topic, and no prefix");
    this.#store = new Store(maxEntries, ttl);
    this.#transport = transport;
    this.#topic = topic;
    this.#load = load;
    this.#loadMany = options.loadMany;
    // A test has no relay, and invalidates for itself.
    this.#vouchedUntil = options.requireRelay && !(transport instanceof Exchange) ? -Infinity : Infinity;
    this.#outbox = new Outbox(transport, topic);
    this.#stream = new Stream(transport, topic, { isPrompt: true });
    if (!this.#stream.isClosed) this.#register();
    void this.#stream.follow(this.#connect.bind(this), this.#handle.bind(this));
  }

  /** Whether the cache is in use. While it is not, reads go to the loader. */
  get current(): boolean {
    return this.#isCurrentAt(clock.now());
  }

  /** Why the cache is not current, such as "disconnected" or "no_relay". Undefined if it is current. */
  get reason(): string | undefined {
    return this.#stream.reason ?? (clock.now() < this.#vouchedUntil ? undefined : "no_relay");
  }

  /** A snapshot of the counts. */
  get stats(): Required<CacheStats> {
    const { counts, entries } = this.#store;
    const unsentKeys = this.#outbox.unsentKeys;
    return snapshot({ ...counts, entries: entries.size, evictions: entries.evictions, unsentKeys });
  }

  /** Resolves once the cache is current. It rejects with the reason when the time is over, or the cache is closed. */
  async waitUntilCurrent(options: CallOptions = {}): Promise<void> {
    checkOptions(options, CALL);
    await this.#stream.waitUntilCurrent("the cache", options, () =>
      this.reason === "no_relay" ? `no relay has sent a heartbeat on ${this.#topic} in the last 5 s` : undefined,
    );
  }

  /** Returns the cached value, or else the loader's. Callers that miss the same key share one load. */
  get(key: string): Promise<V> {
    // With another type, no message could ever name the key.
    if (typeof key !== "string") return Promise.reject(new TypeError("the keys of a cache are strings"));
    const now = clock.now();
    return this.#hit(key, now) ?? this.#miss(this.#flightFor(key, now));
  }

  /**
   * Does what `get` does for each key, with one call of `loadMany` for those that it must load itself. A key that
   * `loadMany` leaves out is not in the result. Without `loadMany`, it gets one key after the other.
   */
  async getMany(keys: Iterable<string>): Promise<Map<string, V>> {
    if (typeof keys === "string") throw new TypeError("getMany takes an array of keys: for one key, call get");
    const asked = [...new Set(keys)];
    if (asked.some((key) => typeof key !== "string")) throw new TypeError("the keys of a cache are strings");
    const result = new Map<string, V>();
    const loadMany = this.#loadMany;
    if (!loadMany) {
      for (const key of asked) result.set(key, await this.get(key));
      return result;
    }

    const now = clock.now();
    const found = new Map(asked.map((key) => [key, this.#hit(key, now) ?? this.#flightFor(key, now)]));
    const flights = [...found.values()].filter((each) => each instanceof Flight);
    // The loader may change its array.
    const load = async (own: string[]) => checkValues(await loadMany([...own]), own);
    const loaded = await read(this.#store, flights, load, { takesAbsence: true });
    for (const [key, each] of found) {
      if (!(each instanceof Flight)) result.set(key, await each);
      else if (loaded.has(key)) result.set(key, loaded.get(key) as V);
    }
    return result;
  }

  /**
   * Drops the keys here at once, and publishes them for all other replicas. Change the database first.
   * If it rejects, the cache goes on trying in the background, unless the status is 400 or 403.
   */
  async invalidate(keys: string | readonly string[], options: CallOptions = {}): Promise<void> {
    checkOptions(options, CALL, "pass several keys as an array, and ");
    const list = [keys].flat();
    if (list.some((key) => typeof key !== "string")) {
      throw new TypeError("the keys of a cache are strings: pass several as an array");
    }
    this.#dropInClient(list);
    for (const key of list) wellFormed(key);
    await this.#outbox.send(list, options);
  }

  /** Like `invalidate`, for all keys. */
  async clear(options: CallOptions = {}): Promise<void> {
    checkOptions(options, CALL);
    this.#dropInClient(ALL);
    await this.#outbox.send(ALL, options);
  }

  /** Ends the subscription. From then on, reads go to the loader. */
  close(): void {
    this.#stream.close();
    this.#store.drop(ALL);
  }

  #isCurrentAt(now: number): boolean {
    return now < this.#vouchedUntil && this.#stream.isCurrentAt(now);
  }

  #hit(key: string, now: number): Promise<V> | undefined {
    const store = this.#store;
    if (!this.#isCurrentAt(now) || needsFreshLoad(store)) return undefined;
    const cached = store.entries.get(key, now);
    if (cached !== undefined) store.counts.hits++;
    return cached;
  }

  /** Counts a read that had no hit, and returns the flight that the caller must join at once. */
  #flightFor(key: string, now: number): Flight<V> {
    const store = this.#store;
    if (!this.#isCurrentAt(now)) {
      store.counts.bypassed++;
      return store.bypassFor(key);
    }
    if (needsFreshLoad(store)) {
      store.counts.bypassed++;
      store.drop([key]);
      return store.flightFor(key, now);
    }
    store.counts.misses++;
    return store.flightFor(key, now);
  }

  async #miss(flight: Flight<V>): Promise<V> {
    const { key } = flight;
    const load = async () => new Map([[key, await this.#load(key)]]);
    const found = await read(this.#store, [flight], load, { takesAbsence: false });
    return found.get(key) as V;
  }

  #register(): void {
    const stores = openStores.get(this.#transport) ?? new Map();
    openStores.set(this.#transport, stores.set(this.#store, this.#topic));
    this.#stream.closed.addEventListener("abort", () => stores.delete(this.#store));
    // A client in memory has only the outages that a test asks for, so they are not logged.
    if (!(this.#transport instanceof Exchange)) logOutages(this.#topic, () => this.reason, this.#stream.closed);
  }

  /** The client's other caches on this topic get the message too, but perhaps after the call has returned. */
  #dropInClient(keys: Keys): void {
    for (const [store, topic] of openStores.get(this.#transport) ?? []) {
      if (matches([topic], this.#topic)) store.drop(keys);
    }
  }

  async #connect(): Promise<void> {
    if (!this.#position) this.#store.drop(ALL);
    try {
      await this.#stream.connect("/messages", new URLSearchParams({ topic: this.#topic, after: this.#position }));
    } catch (error) {
      // After a rollback, the sidecar may not understand the position.
      if (error instanceof OverlayError && error.status === 400) this.#position = "";
      throw error;
    }
  }

  #handle(event: CloudEvent, connection: Connection<CloudEvent>): void {
    if (this.#vouchedUntil !== Infinity) this.#checkRelay(event, connection);
    if (event.overlaytopic !== undefined) {
      // Repeats are not skipped, because a publisher may use an id again.
      this.#handleMessage(event);
    } else {
      // Behind a cut, the mesh can lose a message without a gap.
      if (event.type === GAP || isIsolated(event)) this.#store.drop(ALL);
      handleNotice(event, connection);
    }
    this.#position = event.overlayposition;
  }

  #checkRelay(event: CloudEvent, connection: Connection<CloudEvent>): void {
    const now = clock.now();
    // The next heartbeat may be an old one, from a frozen sidecar or a healed cut, and must revive nothing.
    if (now >= this.#vouchedUntil) this.#store.drop(ALL);
    if (isHeartbeat(event.datacontenttype) && connection.isCurrentAt(now))
      this.#vouchedUntil = now + HEARTBEAT_LIFETIME;
  }

  #handleMessage(event: CloudEvent): void {
    const keys = invalidatedKeys(event);
    this.#store.drop(keys);
    if (keys === ALL && !isClear(event.data)) {
      this.#transport.warn(
        `a message on ${this.#topic} has emptied the cache, because it is no array of strings: ` +
          'publish keys as in ["42"], with the content type application/json',
      );
    }
  }
}
