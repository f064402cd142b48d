// The messages and values of a client that works within its process. It has no permissions, limits or history.

import { Connection } from "./connection.js";
import { type Content, isJson, matches } from "./encoding.js";
import { OverlayError } from "./error.js";
import { exactly, parseJson } from "./json.js";
import { GAP, POSITION } from "./subscription.js";
import { MAX_TIMER } from "./time.js";
import { type Request, type Response, type StreamRequest, Transport } from "./transport.js";

/** A reader that leaves so much unread loses its connection. It then gets a gap, or all values again. */
const MAX_UNREAD = 16 << 20;
const OUTAGE = { current: false, reason: "partition", detail: "the test has called setCurrent(false)" };
const NO_CONTENT: Content = { type: "", bytes: new Uint8Array() };

interface Reader {
  /** Its topics or keys, and prefixes. */
  names: string[];
  isPrompt: boolean;
  connection: Connection<unknown>;
}

interface Stored extends Content {
  version: string;
  expires?: string;
  expiry?: NodeJS.Timeout;
}

/** Splits a path such as `/values/KEY?ttl=5ms`. */
function parse(path: string): { route: string; name?: string; query: URLSearchParams } {
  const [location = "", query] = path.split("?");
  const [, route = "", name] = location.split("/");
  return { route, name: name && decodeURIComponent(name), query: new URLSearchParams(query) };
}

function json(members: object): Response {
  return { status: 200, headers: {}, body: Buffer.from(JSON.stringify(members)) };
}

function messageData({ type, bytes }: Content): object {
  const buffer = Buffer.from(bytes);
  if (isJson(type)) return { data: parseJson(buffer.toString()) };
  return type.startsWith("text/") ? { data: buffer.toString() } : { data_base64: buffer.toString("base64") };
}

function entry(key: string, { version, expires, type, bytes }: Stored): object {
  return { key, version, expires, content_type: type, data_base64: Buffer.from(bytes).toString("base64") };
}

function push(connection: Connection<unknown>, event: object): void {
  if (connection.unread >= MAX_UNREAD) connection.end(new Error("the reader is too far behind"));
  // No line waits anywhere else, so the deadline never comes.
  else
    connection.push(
      JSON.stringify(event, (_, value) => exactly(value)),
      Infinity,
    );
}

/** Resolves once the prompt readers have handled the event, so that a test need not wait for them. */
async function deliver(readers: Reader[], event: object): Promise<void> {
  for (const reader of readers) push(reader.connection, event);
  for (const reader of readers) if (reader.isPrompt) await reader.connection.idle();
}

function broadcast(readers: Set<Reader>, name: string, event: object): Promise<void> {
  const concerned = [...readers].filter((reader) => matches(reader.names, name));
  return deliver(concerned, event);
}

/** Answers the library's requests in the sidecar's formats, so that caches, watches and subscriptions run unchanged. */
export class Exchange extends Transport {
  readonly isTokenRenewable = false;
  readonly isInMemory = true;
  readonly #subscribers = new Set<Reader>();
  readonly #watchers = new Set<Reader>();
  readonly #values = new Map<string, Stored>();
  readonly #created = new Date().toISOString();
  #isCurrent = true;
  /** The number of the newest message, which is also its id and the position after it. */
  #messages = 0;
  #versions = 0;

  get isImmediate(): boolean {
    return this.#isCurrent;
  }

  async setCurrent(isCurrent: boolean): Promise<void> {
    this.#isCurrent = isCurrent;
    const subscribers = deliver([...this.#subscribers], this.#positionEvent());
    await Promise.all([subscribers, deliver([...this.#watchers], this.#stateEvent())]);
  }

  async send(request: Request): Promise<Response> {
    this.#admit(request);
    const { route, name, query } = parse(request.path);
    if (name === undefined) return json({ ...this.#state, values: this.#list(query.getAll("key")) });
    if (route === "topics") return json({ id: await this.#publish(name, request) });
    if (request.method === "GET") return this.#get(name);
    if (request.method === "DELETE") return json(await this.#delete(name));
    return json(await this.#set(name, request.content ?? NO_CONTENT, parseInt(query.get("ttl") ?? "")));
  }

  async connect<Event>(request: StreamRequest): Promise<Connection<Event>> {
    this.#admit(request);
    const { route, query } = parse(request.path);
    const isWatch = route === "values";
    const readers = isWatch ? this.#watchers : this.#subscribers;
    const names = query.getAll(isWatch ? "key" : "topic");
    const newest = String(this.#messages);
    const position = query.get("after") || newest;
    const source = { close: () => void readers.delete(reader) };
    const connection = new Connection<Event>({ ...this.#headers, "overlay-position": position }, Infinity, source);
    const reader: Reader = { names, isPrompt: request.isPrompt, connection };
    readers.add(reader);

    if (isWatch) {
      connection.saysCurrent = false;
      const changes = this.#list(names).map((each) => ({ type: "set", ...each }));
      // The values may be larger than what a reader may leave unread.
      for (const change of changes) connection.push(JSON.stringify(change), Infinity);
      connection.push(JSON.stringify(this.#stateEvent()), Infinity);
    } else if (position !== newest) {
      push(connection, { type: GAP, data: { missed: 0 }, overlayposition: newest });
    }
    if (!this.#isCurrent) {
      connection.reason = OUTAGE.reason;
      connection.doubt = OUTAGE.detail;
    }
    return connection;
  }

  override close(): void {
    super.close();
    for (const stored of this.#values.values()) clearTimeout(stored.expiry);
  }

  get #state(): object {
    return { current: true, remembers_since: this.#created, ...(this.#isCurrent ? {} : OUTAGE) };
  }

  get #headers(): Record<string, string> {
    return { "overlay-current": String(this.#isCurrent) };
  }

  /** The state as a subscription gets it. */
  #positionEvent(): object {
    return { type: POSITION, data: this.#state, overlayposition: String(this.#messages) };
  }

  /** The state as a watch gets it. */
  #stateEvent(): object {
    return { type: this.#isCurrent ? "synced" : "unsynced", ...this.#state };
  }

  #admit({ signal }: Request): void {
    if (signal?.aborted) throw new OverlayError("the call was aborted", undefined, false, { cause: signal.reason });
    if (this.closed.aborted) throw new OverlayError("the client is closed");
  }

  async #publish(topic: string, { headers = {}, content = NO_CONTENT }: Request): Promise<string> {
    const id = String(++this.#messages);
    const sender = headers["overlay-sender"];
    await broadcast(this.#subscribers, topic, {
      id,
      overlayposition: id,
      overlaytopic: topic,
      overlaysender: sender && Buffer.from(sender, "latin1").toString(),
      traceparent: headers.traceparent,
      datacontenttype: content.type,
      ...messageData(content),
    });
    return id;
  }

  #get(key: string): Response {
    const stored = this.#values.get(key);
    if (!stored) return { status: 404, headers: this.#headers, body: Buffer.alloc(0) };
    const headers = {
      ...this.#headers,
      "overlay-version": stored.version,
      "overlay-expires": stored.expires,
      "content-type": stored.type,
    };
    return { status: 200, headers, body: Buffer.from(stored.bytes) };
  }

  #list(names: string[]): object[] {
    const found = [...this.#values].filter(([key]) => matches(names, key));
    found.sort(([one], [other]) => (one < other ? -1 : 1));
    return found.map(([key, stored]) => entry(key, stored));
  }

  /** `ttl` is NaN for a value without a lifetime. */
  async #set(key: string, content: Content, ttl: number): Promise<{ version: string }> {
    clearTimeout(this.#values.get(key)?.expiry);
    const stored: Stored = { ...content, version: (++this.#versions).toString(16).padStart(32, "0") };
    const end = new Date(Date.now() + ttl);
    if (!Number.isNaN(end.getTime())) stored.expires = end.toISOString();
    if (ttl <= MAX_TIMER) stored.expiry = setTimeout(() => void this.#delete(key), ttl).unref();
    this.#values.set(key, stored);
    await broadcast(this.#watchers, key, { type: "set", ...entry(key, stored) });
    return { version: stored.version };
  }

  async #delete(key: string): Promise<object> {
    clearTimeout(this.#values.get(key)?.expiry);
    if (this.#values.delete(key)) await broadcast(this.#watchers, key, { type: "delete", key });
    return {};
  }
}
