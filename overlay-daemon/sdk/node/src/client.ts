// The client, through which everything else is opened.

import { Cache, type CacheOptions } from "./cache.js";
import { duration, encode, messageHeaders } from "./encoding.js";
import { Exchange } from "./exchange.js";
import { CALL, type CallOptions, checkOptions } from "./options.js";
import { publish, Publisher, type PublisherOptions } from "./publisher.js";
import { type ClientOptions, Sidecar } from "./sidecar.js";
import { type SubscribeOptions, Subscription } from "./subscription.js";
import type { Transport } from "./transport.js";
import { type Answer, get, list, type Listing, valuePath } from "./values.js";
import { Watch, type WatchOptions } from "./watch.js";

export interface PublishOptions extends CallOptions {
  /** Any name, by which subscribers can recognise the message. */
  sender?: string;
  /** The W3C trace context that subscribers get. */
  traceparent?: string;
}

export interface SetOptions extends CallOptions {
  /** The lifetime in milliseconds. The default is the longest that the mesh allows. */
  ttl?: number;
}

/** No other module has this object, so only `Client.inMemory` can pass it. */
const IN_MEMORY: ClientOptions = {};

/** A client of the sidecar. Open subscriptions, watches and caches keep the process running. */
export class Client {
  readonly #transport: Transport;

  /** Sends nothing yet. */
  constructor(options: ClientOptions = {}) {
    checkOptions(options, ["url", "tokenFile", "token"]);
    this.#transport = options === IN_MEMORY ? new Exchange() : new Sidecar(options);
  }

  /** Returns a client for tests, which needs no sidecar. Its messages and values reach only what it has opened itself. */
  static inMemory(): Client {
    return new Client(IN_MEMORY);
  }

  /** Publishes bytes, text or JSON. Resolves with the message's id once the mesh has accepted it. */
  async publish(topic: string, data: unknown, options: PublishOptions = {}): Promise<string> {
    checkOptions(options, ["sender", "traceparent", ...CALL]);
    const { timeout, signal } = options;
    const request = { headers: messageHeaders(options), content: encode(data), timeout, signal, mayShare: true };
    return publish(this.#transport, topic, request);
  }

  /** Returns a publisher that keeps the order of its calls. */
  publisher(topic: string, options: PublisherOptions = {}): Publisher {
    checkOptions(options, ["sender", "timeout"]);
    return new Publisher(this.#transport, topic, options);
  }

  /** Subscribes to topics and prefixes. Resolves once the sidecar has accepted that. */
  async subscribe(topics: string | readonly string[], options: SubscribeOptions = {}): Promise<Subscription> {
    checkOptions(options, ["since", "after", ...CALL], "pass several topics as an array, and ");
    return Subscription.open(this.#transport, topics, options);
  }

  /** Reads a key. Rejects if the mesh can't tell whether it has a value. */
  async get(key: string, options: CallOptions = {}): Promise<Answer> {
    checkOptions(options, CALL);
    return get(this.#transport, key, { timeout: options.timeout, signal: options.signal, mayShare: true });
  }

  /** Sets a key to bytes, text or JSON. Resolves with the version. */
  async set(key: string, data: unknown, options: SetOptions = {}): Promise<string> {
    checkOptions(options, ["ttl", ...CALL]);
    const path = valuePath(key) + (options.ttl === undefined ? "" : `?ttl=${duration(options.ttl)}`);
    const { timeout, signal } = options;
    const request = { method: "PUT", path, content: encode(data), timeout, signal, mayShare: true } as const;
    return (await this.#transport.sendForJson<{ version: string }>(request)).version;
  }

  /** Deletes a key, whether it has a value or not. */
  async delete(key: string, options: CallOptions = {}): Promise<void> {
    checkOptions(options, CALL);
    await this.#transport.send({ ...options, method: "DELETE", path: valuePath(key) });
  }

  /** Reads keys and prefixes. Rejects if any of them are unknown. */
  async list(keys: string | readonly string[], options: CallOptions = {}): Promise<Listing> {
    checkOptions(options, CALL, "pass several keys as an array, and ");
    return list(this.#transport, keys, options);
  }

  /** Resolves with a map that follows keys and prefixes, once it has the values that the sidecar can get. */
  async watch(keys: string | readonly string[], options: WatchOptions = {}): Promise<Watch> {
    checkOptions(options, ["onChange", ...CALL], "pass several keys as an array, and ");
    return Watch.open(this.#transport, keys, options);
  }

  /** Returns a cache of what `load` returns for a key. Messages on `topic` drop its keys. */
  cache<V>(topic: string, load: (key: string) => V | PromiseLike<V>, options: CacheOptions<V> = {}): Cache<V> {
    if (typeof load !== "function") {
      throw new TypeError("a cache needs a function that loads a key, as in cache(topic, load)");
    }
    checkOptions(options, ["maxEntries", "ttl", "loadMany", "requireRelay"]);
    return new Cache(this.#transport, topic, load, options);
  }

  /** Begins or ends an outage of a client for tests. As in a partition, writes go on. */
  async setCurrent(isCurrent: boolean): Promise<void> {
    if (!(this.#transport instanceof Exchange)) {
      throw new TypeError("only a client for tests has setCurrent: create it with Client.inMemory()");
    }
    await this.#transport.setCurrent(isCurrent);
  }

  /** Flushes the client's publishers, waits up to 5 s for invalidations, and closes everything that it has opened. */
  async close(): Promise<void> {
    const results = await Promise.allSettled([...this.#transport.parts].map((part) => part.close()));
    this.#transport.close();
    for (const result of results) if (result.status === "rejected") throw result.reason;
  }
}
