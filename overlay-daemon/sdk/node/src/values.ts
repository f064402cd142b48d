// Values, the requests for them, and the answers that have them.

import { batches } from "./batches.js";
import { isJson, repeated } from "./encoding.js";
import { OverlayError } from "./error.js";
import { parseJson } from "./json.js";
import type { CallOptions } from "./options.js";
import type { Request, Transport } from "./transport.js";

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

/** @internal */
export interface Entry {
  key: string;
  version: string;
  content_type?: string;
  expires?: string;
  data?: unknown;
  data_base64?: string;
  object?: string;
  size?: number;
}

/** @internal */
export interface State {
  current: boolean;
  remembers_since?: string;
  reason?: string;
  /** One of these says why a watch is not synced. */
  detail?: string;
  unknown?: string;
}

/** @internal */
export function valuePath(key: string): string {
  return `/values/${encodeURIComponent(key)}`;
}

/** @internal */
export async function get(
  transport: Transport,
  key: string,
  options: CallOptions & Pick<Request, "mayShare">,
): Promise<Answer> {
  // The sidecar refuses it too, but its advice is for HTTP.
  if (String(key).endsWith("*")) throw new OverlayError("get reads one key: for a prefix, call list or watch", 400);
  const { timeout = READ_TIMEOUT, signal, mayShare } = options;
  const request = { method: "GET", path: valuePath(key), timeout, signal, mayShare } as const;
  const { status, headers, body } = await transport.send(request);
  const current = headers["overlay-current"] === "true";
  if (status === 404) return { value: undefined, current };
  const version = String(headers["overlay-version"]);
  const type = headers["content-type"] ?? "";
  const entry = { version, content_type: type, expires: headers["overlay-expires"]?.toString() };
  const data = decode(body, type);
  const isView = data === body && body.length < body.buffer.byteLength;
  return { value: newValue(entry, isView ? Buffer.from(body) : data), current };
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
  const listing: Listing = {
    values: new Map(),
    current: members.current,
    remembersSince: parseTime(members.remembers_since),
  };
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

/** A value has the text of its end under this key. A `Date` can't be frozen, so each read of `expires` makes one. */
const END = Symbol("end");
type WithEnd = Value & { [END]?: string };
const EXPIRES = {
  get(this: WithEnd) {
    return parseTime(this[END]);
  },
};

function newValue(entry: Pick<Entry, "version" | "content_type" | "expires">, data: unknown): Value {
  const value = { data, version: entry.version };
  Object.defineProperty(value, "contentType", { value: entry.content_type || UNTYPED });
  Object.defineProperty(value, END, { value: entry.expires });
  return Object.defineProperty(value, "expires", EXPIRES);
}

/** @internal */
export function withData(value: WithEnd, data: unknown): Value {
  return newValue({ version: value.version, content_type: value.contentType, expires: value[END] }, data);
}

function decode(content: Buffer, contentType: string): unknown {
  try {
    if (isJson(contentType)) return parseJson(utf8.decode(content).replace(/^\uFEFF/, ""));
    return /^text\//i.test(contentType) ? utf8.decode(content) : content;
  } catch {
    return content;
  }
}

/** The value in a list or watch, in the same form as a read of its key has it. @internal */
export function inlineValue(entry: Entry): Value {
  const { content_type: type = "", data, data_base64: base64 } = entry;
  if (base64 !== undefined) return newValue(entry, decode(Buffer.from(base64, "base64"), type));
  return newValue(entry, isJson(type) ? data : decode(Buffer.from(data as string), type));
}

/** @internal */
export function parseTime(text: string | undefined): Date | undefined {
  return text ? new Date(text) : undefined;
}
