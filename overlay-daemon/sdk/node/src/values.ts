// Values, the answers that have them, and the watched map.

import { batches, fits } from "./batches.js";
import type { Connection } from "./connection.js";
import { isJson, matches, repeated } from "./encoding.js";
import { describe, OverlayError } from "./error.js";
import { parseJson } from "./json.js";
import { CALL, type CallOptions, checkOptions } from "./options.js";
import { Stream } from "./stream.js";
import { onLimit, TIMEOUT } from "./time.js";
import type { Transport } from "./transport.js";

/** It allows for the 4 s in which the sidecar looks for a daemon. */
const READ_TIMEOUT = 5_000;
const UNTYPED = "application/octet-stream";
const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** The content of a key. */
export interface Value {
  /** Parsed JSON, a string for `text/*`, or else a `Buffer`. In JSON, an integer beyond 2^53 is a `BigInt`. */
  data: unknown;
  /** Later versions sort higher. */
  version: string;
  /**
   * The type that was set, or else `application/octet-stream`. Every value from the library has it. It is not
   * enumerable, so deep comparisons, spreading and `JSON.stringify` ignore it.
   */
  readonly contentType?: string;
  /** When the value's lifetime ends, unless it has no end. It is not enumerable either. */
  readonly expires?: Date;
}

/** The answer for one key. */
export interface Answer {
  /** It is undefined if the key is absent. */
  value: Value | undefined;
  /** Unless this is true, the value or its absence may be stale. */
  current: boolean;
}

/** The values of several keys. */
export interface Listing {
  values: Map<string, Value>;
  current: boolean;
  /** Earlier writes may be missing even if the listing is current. */
  remembersSince: Date | undefined;
}

export interface WatchOptions extends CallOptions {
  /** Gets each key that changes, with its new value. The watch waits for a promise that it returns. */
  onChange?: (key: string, value: Value | undefined) => unknown;
  /** Ends the call, and later closes the watch. */
  signal?: AbortSignal;
}

interface Entry {
  key: string;
  version: string;
  content_type?: string;
  expires?: string;
  data?: unknown;
  data_base64?: string;
  object?: string;
  size?: number;
}

interface State {
  current: boolean;
  remembers_since?: string;
  reason?: string;
  /** One of these says why a watch is not synced. */
  detail?: string;
  unknown?: string;
}

type Change =
  | ({ type: "set" | "delete" | "expire" } & Entry)
  | ({ type: "synced" | "unsynced" } & State)
  | { type: "error"; detail: string };

/** @internal */
export function valuePath(key: string): string {
  return `/values/${encodeURIComponent(key)}`;
}

/** @internal */
export async function get(transport: Transport, key: string, options: CallOptions): Promise<Answer> {
  // The sidecar refuses it too, but its advice is for HTTP.
  if (String(key).endsWith("*")) throw new OverlayError("get reads one key: for a prefix, call list or watch", 400);
  const { timeout = READ_TIMEOUT, signal } = options;
  const { status, headers, body } = await transport.send({ method: "GET", path: valuePath(key), timeout, signal });
  const current = headers["overlay-current"] === "true";
  if (status === 404) return { value: undefined, current };
  const version = String(headers["overlay-version"]);
  const type = headers["content-type"] ?? "";
  const entry = { key, version, content_type: type, expires: headers["overlay-expires"]?.toString() };
  return { value: newValue(entry, decode(body, type)), current };
}

/** @internal */
export async function list(
  transport: Transport,
  keys: string | readonly string[],
  options: CallOptions,
): Promise<Listing> {
  const { timeout = READ_TIMEOUT, signal } = options;
  const began = performance.now();
  const path = `/values?${repeated("key", keys).toString()}`;
  const members = await transport.sendForJson<State & { values: Entry[] }>({ method: "GET", path, timeout, signal });
  const listing: Listing = { values: new Map(), current: members.current, remembersSince: remembersSince(members) };
  const large = new Map<Entry, Answer>();
  for (const batch of batches(members.values.filter((entry) => entry.object))) {
    // A timeout that the caller has chosen covers the downloads too. Otherwise each has the time that all would have
    // one after the other, since they share a link.
    const limit = options.timeout ? options.timeout - (performance.now() - began) : timeout * batch.length;
    const read = async (entry: Entry) => large.set(entry, await get(transport, entry.key, { timeout: limit, signal }));
    await Promise.all(batch.map(read));
  }
  for (const entry of members.values) {
    const answer = large.get(entry) ?? { value: inlineValue(entry), current: true };
    if (answer.value) listing.values.set(entry.key, answer.value);
    listing.current &&= answer.current;
  }
  return listing;
}

function newValue(entry: Entry, data: unknown): Value {
  const value = { data, version: entry.version };
  Object.defineProperty(value, "contentType", { value: entry.content_type || UNTYPED });
  return Object.defineProperty(value, "expires", { value: entry.expires ? new Date(entry.expires) : undefined });
}

function decode(content: Buffer, contentType: string): unknown {
  try {
    if (isJson(contentType)) return parseJson(utf8.decode(content).replace(/^\uFEFF/, ""));
    return /^text\//i.test(contentType) ? utf8.decode(content) : content;
  } catch {
    return content;
  }
}

/** The value in a list or watch, in the same form as a read of its key has it. */
function inlineValue(entry: Entry): Value {
  const { content_type: type = "", data, data_base64: base64 } = entry;
  if (base64 !== undefined) return newValue(entry, decode(Buffer.from(base64, "base64"), type));
  return newValue(entry, isJson(type) ? data : decode(Buffer.from(data as string), type));
}

function remembersSince(state: State): Date | undefined {
  return state.remembers_since ? new Date(state.remembers_since) : undefined;
}

/** A map in memory that follows keys and prefixes. The mesh's capacity bounds it. */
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
  #remembersSince?: Date;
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
    return this.#remembersSince;
  }

  /** Looks a key up. The answer for a key that is not watched is never current. */
  get(key: string): Answer {
    return { value: this.#values.get(key), current: matches(this.#keys, key) && this.current };
  }

  /** Returns a copy of the map. */
  list(): Listing {
    return { values: new Map(this.#values), current: this.current, remembersSince: this.#remembersSince };
  }

  /** Stops following. The map keeps its values, and is no longer current. */
  close(): void {
    this.#stream.close();
  }

  async #connect(timeout?: number): Promise<void> {
    this.#unconfirmed = new Set(this.#values.keys());
    this.#deferred = [];
    const query = repeated("key", this.#keys);
    query.set("watch", "true");
    await this.#stream.connect("/values", query, timeout);
  }

  async #handle(change: Change, connection: Connection<Change>): Promise<void> {
    const deferred = this.#deferred;
    if (deferred?.length && !(change.type === "set" && fits(deferred, change))) await this.#setAll(deferred.splice(0));
    if (deferred && change.type === "set" && (deferred.length > 0 || change.object)) {
      deferred.push(change);
      return;
    }

    switch (change.type) {
      case "set":
        return change.object ? this.#setAll([change]) : this.#put(change.key, this.#value(change));
      case "delete":
      case "expire":
        return this.#put(change.key, undefined);
      case "synced":
      case "unsynced":
        this.#deferred = undefined;
        if (change.type === "synced") for (const key of this.#unconfirmed) await this.#put(key, undefined);
        this.#remembersSince = remembersSince(change);
        connection.saysCurrent = change.type === "synced";
        connection.reason = change.reason ?? "unknown";
        connection.doubt = change.detail ?? change.unknown;
        return this.#onState?.();
      case "error":
        throw new Error(change.detail);
    }
  }

  #known(entry: Entry): Value | undefined {
    const known = this.#values.get(entry.key);
    return known?.version === entry.version ? known : undefined;
  }

  /** Applies the entries in order, up to the first whose download has failed. */
  async #setAll(batch: Entry[]): Promise<void> {
    const large = batch.filter((entry) => entry.object && !this.#known(entry));
    const options = { timeout: TIMEOUT * large.length, signal: this.#stream.closed };
    const downloads = new Map(large.map((entry) => [entry, get(this.#transport, entry.key, options)]));
    await Promise.allSettled(downloads.values());
    for (const entry of batch) await this.#put(entry.key, this.#value(entry, await downloads.get(entry)));
  }

  #value(entry: Entry, answer?: Answer): Value {
    const known = this.#known(entry);
    if (known) return known;
    if (!entry.object) return inlineValue(entry);
    // The events that are waiting may be older than this answer, and would turn the map back.
    if (answer?.value?.version !== entry.version) throw new Error(`${entry.key} has changed before its download`);
    return answer.value;
  }

  async #put(key: string, value: Value | undefined): Promise<void> {
    this.#unconfirmed.delete(key);
    // One event can change many keys, and the watch may be closed between two of them.
    if (this.#stream.isClosed || this.#values.get(key)?.version === value?.version) return;
    if (value) this.#values.set(key, value);
    else this.#values.delete(key);
    try {
      await this.#onChange?.(key, value);
    } catch (error) {
      this.#transport.warn(`onChange has failed for ${key}: ${describe(error)}`);
    }
  }
}
