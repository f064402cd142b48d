// A read-through cache whose keys are dropped by messages.

import type { Connection } from "./connection.js";
import { wellFormed } from "./encoding.js";
import { Entries } from "./entries.js";
import { OverlayError } from "./error.js";
import { Exchange } from "./exchange.js";
import { Flight } from "./flight.js";
import { CALL, type CallOptions, checkOptions } from "./options.js";
import { ALL, CLEAR, type Keys, Outbox } from "./outbox.js";
import { HEARTBEAT_LIFETIME, isHeartbeat } from "./relay.js";
import { Stream } from "./stream.js";
import { type CloudEvent, GAP, handleNotice, isIsolated, packed } from "./subscription.js";
import type { Transport } from "./transport.js";

/** It limits the harm of an invalidation that never comes. */
const DEFAULT_TTL = 3_600_000;

export interface CacheOptions {
  /** Beyond this number, the least recently used entry is evicted. The default is 10,000. */
  maxEntries?: number;
  /** The lifetime of an entry, in milliseconds. The default is one hour. With `Infinity`, it has no end. */
  ttl?: number;
  /** The cache is current only while a relay vouches that it has passed on every change of the database. */
  requireRelay?: boolean;
}

/** How the calls of `get` were served. Each call counts once. */
export interface CacheStats {
  /** The cache had the key. */
  hits: number;
  /** The cache lacked the key, so the caller loaded it or shared a load. */
  misses: number;
  /** The cache was not current, or was closed. */
  bypassed: number;
}

/** Understands an array of strings, and a pack of such arrays and strings. Any other message stands for all keys. */
function invalidatedKeys(event: CloudEvent): Keys {
  const keys = packed(event)?.flat() ?? event.data;
  return Array.isArray(keys) && keys.every((key) => typeof key === "string") ? keys : ALL;
}

/** A read-through cache. */
export class Cache<V> {
  readonly #transport: Transport;
  readonly #stream: Stream<CloudEvent>;
  readonly #outbox: Outbox;
  readonly #topic: string;
  readonly #load: (key: string) => V | PromiseLike<V>;
  readonly #ttl: number;
  /** It holds promises, so that a hit need not make one. */
  readonly #entries: Entries<Promise<V>>;
  /** The keys that are being loaded. An invalidation removes the flight, so that nobody joins it and nothing is kept. */
  readonly #flights = new Map<string, Flight<V>>();
  readonly #stats: CacheStats = { hits: 0, misses: 0, bypassed: 0 };
  #position = "";
  /** Until when the last heartbeat counts. It is infinite if the cache needs none. */
  #vouchedUntil: number;

  /** @internal */
  constructor(transport: Transport, topic: string, load: (key: string) => V | PromiseLike<V>, options: CacheOptions) {
    const maxEntries = options.maxEntries ?? 10_000;
    this.#ttl = options.ttl ?? DEFAULT_TTL;
    if (!(maxEntries >= 1 && this.#ttl > 0))
      throw new RangeError("maxEntries and ttl must be positive: for entries without an end, pass ttl: Infinity");
    this.#entries = new Entries(maxEntries);
    this.#transport = transport;
    this.#topic = topic;
    this.#load = load;
    // A test has no relay, and invalidates for itself.
    this.#vouchedUntil = options.requireRelay && !(transport instanceof Exchange) ? -Infinity : Infinity;
    this.#outbox = new Outbox(transport, topic);
    this.#stream = new Stream(transport, topic, { isPrompt: true });
    void this.#stream.follow(this.#connect.bind(this), this.#handle.bind(this));
  }

  /** Whether the cache is in use. While it is not, each `get` calls the loader. */
  get current(): boolean {
    return this.#isCurrentAt(performance.now());
  }

  /** Why the cache is not current, such as "disconnected" or "no_relay". Undefined if it is current. */
  get reason(): string | undefined {
    return this.#stream.reason ?? (performance.now() < this.#vouchedUntil ? undefined : "no_relay");
  }

  /** A snapshot of the counts since the cache was created. */
  get stats(): CacheStats {
    return { ...this.#stats };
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
    const now = performance.now();
    if (!this.#isCurrentAt(now)) {
      this.#stats.bypassed++;
      return this.#bypass(key);
    }
    const cached = this.#entries.get(key, now);
    if (cached) {
      this.#stats.hits++;
      return cached;
    }
    this.#stats.misses++;
    return this.#flightFor(key, now).join();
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
    this.#drop(list);
    for (const key of list) wellFormed(key);
    await this.#outbox.send(list, options);
  }

  /** Like `invalidate`, for all keys. */
  async clear(options: CallOptions = {}): Promise<void> {
    checkOptions(options, CALL);
    this.#drop(ALL);
    await this.#outbox.send(ALL, options);
  }

  /** Ends the subscription. From then on, each `get` calls the loader. */
  close(): void {
    this.#stream.close();
    this.#drop(ALL);
  }

  #isCurrentAt(now: number): boolean {
    return now < this.#vouchedUntil && this.#stream.isCurrentAt(now);
  }

  /** This load may see a newer value than the cache has or gets meanwhile, and no later read may go back to that. */
  async #bypass(key: string): Promise<V> {
    this.#drop([key]);
    const value = await this.#load(key);
    this.#drop([key]);
    return value;
  }

  /** A flight that is older than the `ttl` is replaced, since its result may have expired already. */
  #flightFor(key: string, now: number): Flight<V> {
    const flight = this.#flights.get(key);
    return flight && now < flight.began + this.#ttl ? flight : this.#newFlight(key);
  }

  #newFlight(key: string): Flight<V> {
    const flight: Flight<V> = new Flight({
      load: () => this.#load(key),
      isAttached: () => this.#flights.get(key) === flight,
      keep: (value, loadBegan) => {
        this.#flights.delete(key);
        this.#entries.set(key, Promise.resolve(value), loadBegan + this.#ttl);
      },
      drop: () => this.#drop([key]),
    });
    this.#flights.set(key, flight);
    return flight;
  }

  async #connect(): Promise<void> {
    if (!this.#position) this.#drop(ALL);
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
      if (event.type === GAP || isIsolated(event)) this.#drop(ALL);
      handleNotice(event, connection);
    }
    this.#position = event.overlayposition;
  }

  #checkRelay(event: CloudEvent, connection: Connection<CloudEvent>): void {
    const now = performance.now();
    // The next heartbeat may be an old one, from a frozen sidecar or a healed cut, and must revive nothing.
    if (now >= this.#vouchedUntil) this.#drop(ALL);
    if (isHeartbeat(event.datacontenttype) && connection.isCurrentAt(now))
      this.#vouchedUntil = now + HEARTBEAT_LIFETIME;
  }

  #handleMessage(event: CloudEvent): void {
    const keys = invalidatedKeys(event);
    this.#drop(keys);
    if (keys === ALL && JSON.stringify(event.data) !== JSON.stringify(CLEAR)) {
      this.#transport.warn(
        `a message on ${this.#topic} has emptied the cache, because it is no array of strings: ` +
          'publish keys as in ["42"], with the content type application/json',
      );
    }
  }

  #drop(keys: Keys): void {
    for (const map of [this.#entries, this.#flights]) {
      if (keys === ALL) map.clear();
      else for (const key of keys) map.delete(key);
    }
  }
}
