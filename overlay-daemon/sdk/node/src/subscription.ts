// Subscriptions, which resume, skip repeats and unpack.

import type { Connection } from "./connection.js";
import { duration, PACK, repeated } from "./encoding.js";
import { OverlayError } from "./error.js";
import type { CallOptions } from "./options.js";
import { SeenSet } from "./seen.js";
import { Stream } from "./stream.js";
import type { Transport } from "./transport.js";

export const GAP = "io.rustyonions.overlay.gap";
export const POSITION = "io.rustyonions.overlay.position";

/** A message, or one event of a pack. */
export interface Message {
  type: "message";
  topic: string;
  /** Parsed JSON, a string for text, or else a `Buffer`. In JSON, an integer beyond 2^53 is a `BigInt`. */
  data: unknown;
  id: string;
  sender?: string;
  traceparent?: string;
}

/** Messages are lost, or may be. */
export interface Gap {
  type: "gap";
  /** The topic, if it is known. */
  topic?: string;
  /** A lower bound. */
  missed: number;
}

export interface SubscribeOptions extends CallOptions {
  /** Begin with the messages of the last so many milliseconds. */
  since?: number;
  /** Resume at this `position` of an earlier subscription. */
  after?: string;
  /** Ends the call, and later closes the subscription. */
  signal?: AbortSignal;
}

/** A line of the sidecar's response. @internal */
export interface CloudEvent {
  type: string;
  source: string;
  id: string;
  subject?: string;
  datacontenttype?: string;
  data?: unknown;
  data_base64?: string;
  traceparent?: string;
  overlaysender?: string;
  overlaytopic?: string;
  overlayposition: string;
}

/** The data of a position event. */
interface State {
  current: boolean;
  reason?: string;
  detail?: string;
}

/** The events of a pack, or undefined for any other message. @internal */
export function packed(event: CloudEvent): unknown[] | undefined {
  return event.datacontenttype === PACK && Array.isArray(event.data) ? event.data : undefined;
}

/** Whether an event that is no message says that the daemon reaches no peer. @internal */
export function isIsolated(event: CloudEvent): boolean {
  return event.type === POSITION && (event.data as State).reason === "isolated";
}

/** Handles an event that is no message. Later sidecars may send other types. @internal */
export function handleNotice(event: CloudEvent, connection: Connection<CloudEvent>): void {
  if (event.type === POSITION) {
    const state = event.data as State;
    connection.saysCurrent = state.current;
    connection.doubt = state.detail;
    connection.reason = state.reason;
  } else if (event.type === "io.rustyonions.overlay.error") {
    throw new Error((event.data as { detail: string }).detail);
  }
}

function unpack(event: CloudEvent, topic: string): Message[] {
  const { id, overlaysender: sender, traceparent } = event;
  const message = (id: string, data: unknown): Message => ({ type: "message", topic, data, id, sender, traceparent });
  const isBinary = event.data_base64 !== undefined && !("data" in event);
  const events = packed(event)?.map((data, index) => message(`${id}.${index}`, data));
  return events ?? [message(id, isBinary ? Buffer.from(event.data_base64 ?? "", "base64") : event.data)];
}

/** Messages and gaps, for one `for await` loop. Leaving that loop closes the subscription. */
export class Subscription implements AsyncIterable<Message | Gap> {
  readonly #transport: Transport;
  readonly #stream: Stream<CloudEvent>;
  readonly #query: URLSearchParams;
  readonly #seen = new SeenSet();
  /** What the application has yet to get of the last line, in reverse, and the position after that line. */
  #pending: (Message | Gap)[] = [];
  #pendingPosition = "";
  /** The calls of `next` that the generator has yet to answer. */
  #slowReads = 0;
  readonly #events = this.#closingFirst(this.#withShortcut(this.#read()));
  #position: string;

  private constructor(transport: Transport, topics: string | readonly string[], options: SubscribeOptions) {
    this.#transport = transport;
    this.#query = repeated("topic", topics);
    if (options.since !== undefined) this.#query.set("since", duration(options.since));
    this.#position = options.after ?? "";
    this.#stream = new Stream(transport, topics, { signal: options.signal });
  }

  /** @internal */
  static async open(
    transport: Transport,
    topics: string | readonly string[],
    options: SubscribeOptions,
  ): Promise<Subscription> {
    const subscription = new Subscription(transport, topics, options);
    await subscription.#connect(options.timeout).catch((error: unknown) => {
      subscription.close();
      throw error;
    });
    return subscription;
  }

  /** Whether the subscription is current, and your loop is at most 5 s behind the sidecar. */
  get current(): boolean {
    return this.#stream.current;
  }

  /** Why the subscription is not current, such as "partition" or "disconnected". Undefined if it is current. */
  get reason(): string | undefined {
    return this.#stream.reason;
  }

  /** Pass it as `after` to resume behind the events that you have had. Within a pack, it is before that pack. */
  get position(): string {
    return this.#position;
  }

  [Symbol.asyncIterator](): AsyncIterator<Message | Gap, void> {
    return this.#events;
  }

  /** Ends the iteration. */
  close(): void {
    this.#stream.close();
  }

  async #connect(timeout?: number): Promise<void> {
    this.#query.set("after", this.#position);
    const connection = await this.#stream.connect("/messages", this.#query, timeout);
    this.#position = String(connection.headers["overlay-position"]);
  }

  /** A generator would end only after its pending `next`, which on a quiet topic is never. */
  #closingFirst(events: AsyncGenerator<Message | Gap, void>): AsyncGenerator<Message | Gap, void> {
    const end = events.return.bind(events);
    const fail = events.throw.bind(events);
    events.return = (value) => {
      this.close();
      return end(value);
    };
    events.throw = (error: unknown) => {
      this.close();
      return fail(error);
    };
    return events;
  }

  /** Hands out the events of a pack without resuming the generator, which takes several promises for each. */
  #withShortcut(events: AsyncGenerator<Message | Gap, void>): AsyncGenerator<Message | Gap, void> {
    const next = events.next.bind(events);
    events.next = () => {
      const value = this.#slowReads === 0 ? this.#take() : undefined;
      if (value) return Promise.resolve({ value, done: false });
      this.#slowReads++;
      return next();
    };
    return events;
  }

  #take(): Message | Gap | undefined {
    if (this.#pending.length === 0 || this.#stream.isClosed) return undefined;
    if (this.#pending.length === 1) this.#position = this.#pendingPosition;
    return this.#pending.pop();
  }

  async *#read(): AsyncGenerator<Message | Gap, void> {
    try {
      while (!this.#stream.isClosed) {
        const item = this.#take();
        if (item) {
          this.#slowReads--;
          yield item;
          continue;
        }
        const connection = this.#stream.connection;
        try {
          if (connection && !connection.isClosed) this.#accept(await connection.read(), connection);
          else await this.#connect(Infinity);
        } catch (error) {
          await this.#recover(error);
        }
      }
    } finally {
      this.close();
    }
  }

  /** Rejects if no further attempt can succeed. */
  async #recover(error: unknown): Promise<void> {
    // The token's file may be renewed late.
    const isFinal = error instanceof OverlayError && !(error.status === 401 && this.#transport.isTokenRenewable);
    if (isFinal && !this.#stream.isClosed) throw error;
    await this.#stream.recover(error);
  }

  #accept(event: CloudEvent, connection: Connection<CloudEvent>): void {
    this.#pending = this.#handle(event, connection).reverse();
    this.#pendingPosition = event.overlayposition;
    if (this.#pending.length === 0 && !this.#stream.isClosed) this.#position = event.overlayposition;
  }

  /** Returns what a line has for the application. */
  #handle(event: CloudEvent, connection: Connection<CloudEvent>): (Message | Gap)[] {
    if (event.overlaytopic !== undefined) {
      const isNew = this.#seen.add(event.overlaytopic, event.source, event.id);
      return isNew ? unpack(event, event.overlaytopic) : [];
    }
    if (event.type === GAP) {
      return [{ type: "gap", topic: event.subject, missed: Number((event.data as { missed: unknown }).missed) }];
    }
    handleNotice(event, connection);
    return [];
  }
}
