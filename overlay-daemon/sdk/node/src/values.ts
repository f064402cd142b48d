// Values, the answers that have them, and the watched map.

import { repeated } from "./encoding.js";
import { type CallOptions, describe, OverlayError, type Sidecar, TIMEOUT } from "./sidecar.js";
import { type Connection, Stream } from "./stream.js";

/** It allows for the 4 s in which the sidecar looks for a daemon. */
const READ_TIMEOUT = 5_000;
const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** The content of a key. */
export interface Value {
  /** Parsed JSON, a string for `text/*`, or else a `Buffer`. */
  data: unknown;
  /** Later versions sort higher. */
  version: string;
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
  data?: unknown;
  data_base64?: string;
  object?: string;
}

interface State {
  current: boolean;
  remembers_since?: string;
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
export async function get(sidecar: Sidecar, key: string, options: CallOptions): Promise<Answer> {
  const { timeout = READ_TIMEOUT, signal } = options;
  const { head, body } = await sidecar.send({ method: "GET", path: valuePath(key), timeout, signal });
  const current = head.headers["overlay-current"] === "true";
  if (head.statusCode === 404) return { value: undefined, current };
  const version = String(head.headers["overlay-version"]);
  return { value: { data: decode(body, head.headers["content-type"] ?? ""), version }, current };
}

/** @internal */
export async function list(sidecar: Sidecar, keys: string | readonly string[], options: CallOptions): Promise<Listing> {
  const { timeout = READ_TIMEOUT, signal } = options;
  const path = `/values?${repeated("key", keys).toString()}`;
  const members = await sidecar.sendForJson<State & { values: Entry[] }>({ method: "GET", path, timeout, signal });
  const listing: Listing = { values: new Map(), current: members.current, remembersSince: remembersSince(members) };
  for (const entry of members.values) {
    const answer = entry.object ? await get(sidecar, entry.key, options) : { value: inlineValue(entry), current: true };
    if (answer.value) listing.values.set(entry.key, answer.value);
    listing.current &&= answer.current;
  }
  return listing;
}

function isJson(contentType: string): boolean {
  return /^[^;]*[/+]json\s*(;|$)/i.test(contentType);
}

function decode(content: Buffer, contentType: string): unknown {
  try {
    if (isJson(contentType)) return JSON.parse(utf8.decode(content).replace(/^\uFEFF/, ""));
    return /^text\//i.test(contentType) ? utf8.decode(content) : content;
  } catch {
    return content;
  }
}

/** The value in a list or watch, in the same form as a read of its key has it. */
function inlineValue({ version, content_type: type = "", data, data_base64: base64 }: Entry): Value {
  if (base64 !== undefined) return { data: decode(Buffer.from(base64, "base64"), type), version };
  return { data: isJson(type) ? data : decode(Buffer.from(data as string), type), version };
}

function remembersSince(state: State): Date | undefined {
  return state.remembers_since ? new Date(state.remembers_since) : undefined;
}

/** A map in memory that follows keys and prefixes. The mesh's capacity bounds it. */
export class Watch {
  readonly #sidecar: Sidecar;
  readonly #stream: Stream<Change>;
  readonly #keys: readonly string[];
  readonly #onChange: WatchOptions["onChange"];
  readonly #values = new Map<string, Value>();
  /** Keys that this connection has not mentioned. A lost value causes no `delete`, so `synced` removes them. */
  #unconfirmed = new Set<string>();
  #remembersSince?: Date;
  #onState?: () => void;

  private constructor(sidecar: Sidecar, keys: string | readonly string[], options: WatchOptions) {
    this.#sidecar = sidecar;
    this.#keys = [keys].flat();
    this.#onChange = options.onChange;
    this.#stream = new Stream(sidecar, keys, options.signal);
  }

  /** @internal */
  static async open(sidecar: Sidecar, keys: string | readonly string[], options: WatchOptions): Promise<Watch> {
    const watch = new Watch(sidecar, keys, options);
    let timer: NodeJS.Timeout | undefined;
    try {
      await watch.#connect(options.timeout);
      await new Promise<void>((resolve, reject) => {
        const fail = (detail: string) =>
          reject(new OverlayError(detail, undefined, false, { cause: options.signal?.reason }));
        watch.#onState = resolve;
        const timeout = options.timeout ?? TIMEOUT;
        if (timeout < 2 ** 31) timer = setTimeout(fail, timeout, "the sidecar has not sent the values in time");
        const connect = () => watch.#connect();
        void watch.#stream.follow(connect, watch.#handle.bind(watch)).then(() => fail("the watch is closed"));
      });
      return watch;
    } catch (error) {
      watch.close();
      throw error;
    } finally {
      clearTimeout(timer);
    }
  }

  /** Whether the map has all keys, and is current. */
  get current(): boolean {
    return this.#stream.current;
  }

  /** The time since which the mesh has lost no write. */
  get remembersSince(): Date | undefined {
    return this.#remembersSince;
  }

  /** Looks a key up. The answer for a key that is not watched is never current. */
  get(key: string): Answer {
    const isWatched = this.#keys.some((name) =>
      name.endsWith("*") ? key.startsWith(name.slice(0, -1)) : key === name,
    );
    return { value: this.#values.get(key), current: isWatched && this.current };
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
    const query = repeated("key", this.#keys);
    query.set("watch", "true");
    await this.#stream.connect("/values", query, timeout);
  }

  async #handle(change: Change, connection: Connection<Change>): Promise<void> {
    switch (change.type) {
      case "set":
        return this.#put(change.key, await this.#value(change));
      case "delete":
      case "expire":
        return this.#put(change.key, undefined);
      case "synced":
      case "unsynced":
        if (change.type === "synced") for (const key of this.#unconfirmed) await this.#put(key, undefined);
        this.#remembersSince = remembersSince(change);
        connection.saysCurrent = change.type === "synced";
        return this.#onState?.();
      case "error":
        throw new Error(change.detail);
    }
  }

  async #value(entry: Entry): Promise<Value> {
    const known = this.#values.get(entry.key);
    if (known?.version === entry.version) return known;
    if (!entry.object) return inlineValue(entry);
    const answer = await get(this.#sidecar, entry.key, { timeout: TIMEOUT, signal: this.#stream.closed });
    // The events that are waiting may be older than this answer, and would turn the map back.
    if (answer.value?.version !== entry.version) throw new Error(`${entry.key} has changed before its download`);
    return answer.value;
  }

  async #put(key: string, value: Value | undefined): Promise<void> {
    this.#unconfirmed.delete(key);
    if (this.#values.get(key)?.version === value?.version) return;
    if (value) this.#values.set(key, value);
    else this.#values.delete(key);
    try {
      await this.#onChange?.(key, value);
    } catch (error) {
      this.#sidecar.warn(`onChange has failed for ${key}: ${describe(error)}`);
    }
  }
}
