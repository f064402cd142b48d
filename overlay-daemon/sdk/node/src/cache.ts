// A read-through cache whose keys are dropped by messages.

import { encode } from "./encoding.js";
import { CALL, checkOptions } from "./options.js";
import { publish } from "./publisher.js";
import { type CallOptions, OverlayError, type Sidecar } from "./sidecar.js";
import { type Connection, Stream } from "./stream.js";
import { type CloudEvent, GAP, handleNotice, packed } from "./subscription.js";

export interface CacheOptions {
  /** Beyond this number, the least recently used entry is evicted. The default is 10,000. */
  maxEntries?: number;
  /** The lifetime of an entry, in milliseconds. By default, it has no end. */
  ttl?: number;
}

/** Returns undefined unless the message is an array of strings, or a pack of such arrays and strings. */
function invalidatedKeys(event: CloudEvent): string[] | undefined {
  const keys = packed(event)?.flat() ?? event.data;
  return Array.isArray(keys) && keys.every((key) => typeof key === "string") ? keys : undefined;
}

/** A read-through cache. */
export class Cache<V> {
  readonly #sidecar: Sidecar;
  readonly #stream: Stream<CloudEvent>;
  readonly #topic: string;
  readonly #load: (key: string) => V | PromiseLike<V>;
  readonly #maxEntries: number;
  readonly #ttl: number;
  /** The least recently used comes first. */
  readonly #entries = new Map<string, { value: V; expires: number }>();
  /** A ticket for each key that is being loaded. An invalidation removes it, so that the result is not kept. */
  readonly #tickets = new Map<string, symbol>();
  #position = "";

  /** @internal */
  constructor(sidecar: Sidecar, topic: string, load: (key: string) => V | PromiseLike<V>, options: CacheOptions) {
    this.#maxEntries = options.maxEntries ?? 10_000;
    this.#ttl = options.ttl ?? Infinity;
    if (!(this.#maxEntries >= 1 && this.#ttl > 0)) throw new RangeError("maxEntries and ttl must be positive");
    this.#sidecar = sidecar;
    this.#topic = topic;
    this.#load = load;
    this.#stream = new Stream(sidecar, topic);
    void this.#stream.follow(this.#connect.bind(this), this.#handle.bind(this));
  }

  /** Whether the cache is in use. While it is not, each `get` calls the loader. */
  get current(): boolean {
    return this.#stream.current;
  }

  /** Returns the cached value, or else the loader's. */
  async get(key: string): Promise<V> {
    // With another type, no message could ever name the key.
    if (typeof key !== "string") throw new TypeError("the keys of a cache are strings");
    if (!this.current) {
      // This load may see a newer value, and the cache must not go back to an older one afterwards.
      this.#drop([key]);
      return this.#load(key);
    }
    const entry = this.#entries.get(key);
    this.#entries.delete(key);
    if (entry && performance.now() < entry.expires) {
      this.#entries.set(key, entry);
      return entry.value;
    }

    const expires = performance.now() + this.#ttl;
    const ticket = this.#tickets.get(key) ?? Symbol();
    this.#tickets.set(key, ticket);
    try {
      const value = await this.#load(key);
      if (this.#tickets.get(key) === ticket) this.#entries.set(key, { value, expires });
      if (this.#entries.size > this.#maxEntries) this.#entries.delete(this.#entries.keys().next().value ?? "");
      return value;
    } finally {
      if (this.#tickets.get(key) === ticket) this.#tickets.delete(key);
    }
  }

  /** Drops the keys here at once, and publishes them for all other replicas. Change the database first. */
  async invalidate(keys: string | readonly string[], options: CallOptions = {}): Promise<void> {
    checkOptions(options, CALL, "pass several keys as an array, and ");
    const list = [keys].flat();
    if (list.some((key) => typeof key !== "string")) {
      throw new TypeError("the keys of a cache are strings: pass several as an array");
    }
    this.#drop(list);
    await publish(this.#sidecar, this.#topic, { ...options, content: encode(list) });
  }

  /** Ends the subscription. From then on, each `get` calls the loader. */
  close(): void {
    this.#stream.close();
    this.#drop(undefined);
  }

  async #connect(): Promise<void> {
    if (!this.#position) this.#drop(undefined);
    try {
      await this.#stream.connect("/messages", new URLSearchParams({ topic: this.#topic, after: this.#position }));
    } catch (error) {
      // After a rollback, the sidecar may not understand the position.
      if (error instanceof OverlayError && error.status === 400) this.#position = "";
      throw error;
    }
  }

  #handle(event: CloudEvent, connection: Connection<CloudEvent>): void {
    // Repeats are not skipped, because a publisher may use an id again.
    if (event.overlaytopic !== undefined) this.#drop(invalidatedKeys(event));
    else if (event.type === GAP) this.#drop(undefined);
    else handleNotice(event, connection);
    this.#position = event.overlayposition;
  }

  /** Undefined stands for all keys. */
  #drop(keys: string[] | undefined): void {
    for (const map of [this.#entries, this.#tickets]) {
      if (keys) for (const key of keys) map.delete(key);
      else map.clear();
    }
  }
}
