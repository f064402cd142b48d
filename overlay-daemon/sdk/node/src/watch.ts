// A map in memory that follows keys and prefixes.

import { fits } from "./batches.js";
import { clock } from "./clock.js";
import type { Connection } from "./connection.js";
import { matches, repeated } from "./encoding.js";
import { describe, OverlayError } from "./error.js";
import { freeze } from "./json.js";
import { CALL, type CallOptions, checkOptions } from "./options.js";
import { Stream } from "./stream.js";
import { onLimit, TIMEOUT } from "./time.js";
import type { Transport } from "./transport.js";
import {
  type Answer,
  type Entry,
  get,
  inlineValue,
  type Listing,
  parseTime,
  type State,
  type Value,
  withData,
} from "./values.js";

/** How long the stream may take to mention a change that a download has found. A current one is at most 5 s behind. */
const MENTION_TIMEOUT = 6_000;
/** Bytes can't be frozen, so each caller gets a copy. Beyond this size that would cost too much. */
const MAX_COPIED_BYTES = 64 << 10;

export interface WatchOptions extends CallOptions {
  /** Gets each key that changes, with its new value. The watch waits for a promise that it returns. */
  onChange?: (key: string, value: Value | undefined) => unknown;
  /** Ends the call, and later closes the watch. */
  signal?: AbortSignal;
}

type Change =
  | ({ type: "set" | "delete" | "expire" } & Entry)
  | ({ type: "synced" | "unsynced" } & State)
  | { type: "error"; detail: string };

/** What one caller gets of a value in the map. */
function forCaller(value: Value): Value {
  const { data } = value;
  const isCopied = ArrayBuffer.isView(data) && data.byteLength <= MAX_COPIED_BYTES;
  return isCopied ? withData(value, Buffer.from(data as Buffer)) : value;
}

function disagreement(key: string): Error {
  return new Error(`the download of ${key} disagrees with the watch`);
}

/** A map in memory that follows keys and prefixes. The mesh's capacity bounds it. Its JSON is frozen. */
export class Watch {
  readonly #transport: Transport;
  readonly #stream: Stream<Change>;
  readonly #keys: readonly string[];
  readonly #onChange: WatchOptions["onChange"];
  readonly #values = new Map<string, Value>();
  /** Keys that this connection has not mentioned. A lost value causes no `delete`, so `synced` removes them. */
  #unconfirmed = new Set<string>();
  /**
   * The batch of entries that wait to be downloaded together. It begins with a large value. Only the first values of a
   * connection can wait, since `synced` or `unsynced` is sure to follow them. It is undefined afterwards.
   */
  #deferred?: Entry[];
  /** The keys for which a download has found a later state than its event had, and when. The oldest comes first. */
  readonly #ahead = new Map<string, number>();
  #remembersSince?: string;
  #onState?: () => void;

  private constructor(transport: Transport, keys: string | readonly string[], options: WatchOptions) {
    this.#transport = transport;
    this.#keys = [keys].flat();
    this.#onChange = options.onChange;
    this.#stream = new Stream(transport, keys, { signal: options.signal, isPrompt: !options.onChange });
  }

  /** @internal */
  static async open(transport: Transport, keys: string | readonly string[], options: WatchOptions): Promise<Watch> {
    const watch = new Watch(transport, keys, options);
    const deadline = performance.now() + (options.timeout ?? TIMEOUT);
    let stopLimit: (() => void) | undefined;
    try {
      await watch.#connect(options.timeout);
      await new Promise<void>((resolve, reject) => {
        const fail = (detail: string) =>
          reject(new OverlayError(detail, undefined, false, { cause: options.signal?.reason }));
        watch.#onState = resolve;
        const timeout = Math.max(deadline - performance.now(), 0);
        stopLimit = onLimit({ timeout }, () => fail("the sidecar has not sent the values in time"));
        // The follower may be in a callback, and would notice this only afterwards.
        watch.#stream.closed.addEventListener("abort", () => fail("the watch is closed"));
        const connect = () => watch.#connect();
        void watch.#stream.follow(connect, watch.#handle.bind(watch)).then(() => fail("the watch is closed"));
      });
      return watch;
    } catch (error) {
      watch.close();
      throw error;
    } finally {
      stopLimit?.();
    }
  }

  /** Whether the map has all keys, and is current. */
  get current(): boolean {
    return this.#stream.current;
  }

  /** Why the map is not current, such as "partition" or "unknown". Undefined if it is current. */
  get reason(): string | undefined {
    return this.#stream.reason;
  }

  /** Resolves once the watch is current. It rejects with the reason when the time is over, or the watch is closed. */
  async waitUntilCurrent(options: CallOptions = {}): Promise<void> {
    checkOptions(options, CALL);
    await this.#stream.waitUntilCurrent("the watch", options);
  }

  /** The time since which the mesh has lost no write. */
  get remembersSince(): Date | undefined {
    return parseTime(this.#remembersSince);
  }

  /** Looks a key up. The answer for a key that is not watched is never current. */
  get(key: string): Answer {
    const value = this.#values.get(key);
    return { value: value && forCaller(value), current: matches(this.#keys, key) && this.current };
  }

  /** Returns a copy of the map. */
  list(): Listing {
    const values = new Map<string, Value>();
    for (const [key, value] of this.#values) values.set(key, forCaller(value));
    return { values, current: this.current, remembersSince: this.remembersSince };
  }

  /** Stops following. The map keeps its values, and is no longer current. */
  close(): void {
    this.#stream.close();
  }

  async #connect(timeout?: number): Promise<void> {
    this.#unconfirmed = new Set(this.#values.keys());
    this.#deferred = [];
    this.#ahead.clear();
    const query = repeated("key", this.#keys);
    query.set("watch", "true");
    await this.#stream.connect("/values", query, timeout);
  }

  async #handle(change: Change, connection: Connection<Change>): Promise<void> {
    this.#checkAhead(connection);
    const deferred = this.#deferred;
    if (deferred?.length && !(change.type === "set" && fits(deferred, change))) await this.#setAll(deferred.splice(0));
    if (deferred && change.type === "set" && (deferred.length > 0 || change.object)) {
      deferred.push(change);
      return;
    }

    switch (change.type) {
      case "set":
        return change.object ? this.#setAll([change]) : this.#set(change);
      case "delete":
      case "expire":
        if (this.#isOvertaken(change)) return;
        this.#ahead.delete(change.key);
        return this.#put(change.key, undefined);
      case "synced":
      case "unsynced":
        this.#deferred = undefined;
        if (change.type === "synced") for (const key of this.#unconfirmed) await this.#put(key, undefined);
        this.#remembersSince = change.remembers_since;
        connection.saysCurrent = change.type === "synced";
        connection.reason = change.reason ?? "unknown";
        connection.doubt = change.detail ?? change.unknown;
        return this.#onState?.();
      case "error":
        throw new Error(change.detail);
    }
  }

  /** Behind a proxy, a download may have come from another sidecar, which did not have the key yet. */
  #checkAhead(connection: Connection<Change>): void {
    if (this.#ahead.size === 0) return;
    const [key, since] = this.#ahead.entries().next().value ?? ["", Infinity];
    const now = clock.now();
    if (connection.isCurrentAt(now) && now > since + MENTION_TIMEOUT) throw disagreement(key);
  }

  #isKnown(entry: Entry): boolean {
    return this.#values.get(entry.key)?.version === entry.version;
  }

  /** Whether a download has brought a later value. The event would turn the map back. */
  #isOvertaken({ key, version }: Entry): boolean {
    return this.#ahead.has(key) && version < (this.#values.get(key)?.version ?? "");
  }

  /** Applies the entries in order, up to the first whose download has failed. */
  async #setAll(batch: Entry[]): Promise<void> {
    const large = batch.filter((entry) => entry.object && !this.#isKnown(entry) && !this.#isOvertaken(entry));
    const keys = new Set(large.map((entry) => entry.key));
    const downloads = new Map(keys.values().map((key) => [key, this.#download(key, TIMEOUT * keys.size)]));
    await Promise.allSettled(downloads.values());
    for (const entry of batch) await this.#set(entry, downloads.get(entry.key));
  }

  #download(key: string, timeout: number): Promise<Answer> {
    return get(this.#transport, key, { timeout, signal: this.#stream.closed });
  }

  #set(entry: Entry, download?: Promise<Answer>): Promise<void> | undefined {
    const { key } = entry;
    if (this.#isOvertaken(entry)) return undefined;
    // An absence has no version, so only another read tells whether this event is older.
    const wasFoundAbsent = this.#ahead.delete(key) && !this.#values.has(key);
    if (this.#isKnown(entry)) return this.#put(key, this.#values.get(key));
    if (entry.object || wasFoundAbsent) return this.#putDownload(entry, download ?? this.#download(key, TIMEOUT));
    return this.#put(key, inlineValue(entry));
  }

  async #putDownload({ key, version }: Entry, download: Promise<Answer>): Promise<void> {
    const { value, current } = await download;
    const isStale = value ? value.version < version : !current;
    if (isStale) throw disagreement(key);
    if (value?.version !== version) this.#ahead.set(key, clock.now());
    await this.#put(key, value);
  }

  async #put(key: string, value: Value | undefined): Promise<void> {
    this.#unconfirmed.delete(key);
    // One event can change many keys, and the watch may be closed between two of them.
    if (this.#stream.isClosed || this.#values.get(key)?.version === value?.version) return;
    if (value && !ArrayBuffer.isView(value.data)) freeze(value.data);
    if (value) this.#values.set(key, Object.freeze(value));
    else this.#values.delete(key);
    try {
      await this.#onChange?.(key, value && forCaller(value));
    } catch (error) {
      this.#transport.warn(`onChange has failed for ${key}: ${describe(error)}`);
    }
  }
}
