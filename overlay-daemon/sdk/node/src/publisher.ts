// Publishes on one topic in the order of the calls, and packs what has queued up.

import { letCallersReturn } from "./calls.js";
import { type Content, encode, encodeJson, isBinary, messageHeaders, PACK } from "./encoding.js";
import { describe, OverlayError } from "./error.js";
import type { Request, Transport } from "./transport.js";

const MAX_QUEUED_EVENTS = 10_000;
const MAX_QUEUED_BYTES = 16 << 20;
/** A pack grows only to this size, but a single event may be larger. */
const PACK_BYTES = 256 << 10;
/** With its brackets, it stays below the limit of a message. */
const MAX_EVENT_BYTES = (1 << 20) - 3;
const OPENING_BRACKET = 0x5b;
const COMMA = 0x2c;
const CLOSING_BRACKET = 0x5d;

export interface PublisherOptions {
  /** Any name, by which subscribers can recognise these events. */
  sender?: string;
  /** For how many milliseconds each request is repeated. The default is 30,000. */
  timeout?: number;
}

interface QueuedEvent extends Content {
  resolve(id: string): void;
  reject(error: OverlayError): void;
}

/** Returns the id of the message. @internal */
export async function publish(
  transport: Transport,
  topic: string,
  request: Omit<Request, "method" | "path">,
): Promise<string> {
  const path = `/topics/${encodeURIComponent(topic)}`;
  return (await transport.sendForJson<{ id: string }>({ method: "POST", path, ...request })).id;
}

function pack(events: Content[]): Content {
  const bytes = Buffer.allocUnsafe(events.reduce((sum, event) => sum + event.bytes.length + 1, 1));
  let offset = 0;
  for (const event of events) {
    bytes[offset] = offset === 0 ? OPENING_BRACKET : COMMA;
    bytes.set(event.bytes, offset + 1);
    offset += event.bytes.length + 1;
  }
  bytes[offset] = CLOSING_BRACKET;
  return { type: PACK, bytes };
}

/** Publishes on one topic, in the order of the calls. */
export class Publisher {
  readonly #transport: Transport;
  readonly #topic: string;
  readonly #request: Pick<Request, "headers" | "timeout">;
  readonly #queue: QueuedEvent[] = [];
  #bytes = 0;
  #sending?: Promise<void>;
  /** Why no more events are taken. */
  #refusal?: OverlayError;
  #unreported?: OverlayError;

  /** @internal */
  constructor(transport: Transport, topic: string, options: PublisherOptions) {
    this.#transport = transport;
    this.#topic = topic;
    this.#request = { headers: messageHeaders(options), timeout: options.timeout };
  }

  /**
   * Queues bytes or JSON. You may await the event's id, but need not: failures are also logged, and `close` reports them.
   * It throws at once if the data is invalid, the queue is full, or the publisher is closed or has failed for good.
   */
  publish(data: unknown): Promise<string> {
    const content = isBinary(data) ? encode(data) : { type: PACK, bytes: encodeJson(data) };
    const size = content.bytes.length;
    if (size > MAX_EVENT_BYTES) throw new RangeError("an event must be smaller than 1 MiB");
    if (this.#refusal) throw this.#refusal;
    if (this.#queue.length >= MAX_QUEUED_EVENTS || this.#bytes + size > MAX_QUEUED_BYTES) {
      throw new OverlayError("the publisher's queue is full: wait for earlier events first");
    }
    const { promise: result, resolve, reject } = Promise.withResolvers<string>();
    this.#queue.push({ type: content.type, bytes: content.bytes, resolve, reject });
    // An unhandled rejection would end the process.
    result.catch(() => undefined);
    this.#bytes += size;
    // Calls that follow each other without a pause share the first pack.
    this.#sending ??= Promise.resolve().then(() => this.#run());
    this.#transport.parts.add(this);
    return result;
  }

  /** Waits for all queued events, and rejects with the first error that any event has had. */
  async close(): Promise<void> {
    this.#refusal ??= new OverlayError("the publisher is closed");
    await this.#sending;
    this.#transport.parts.delete(this);
    const error = this.#unreported;
    this.#unreported = undefined;
    if (error) throw error;
  }

  async #run(): Promise<void> {
    for (let first = this.#queue[0]; first; first = this.#queue[0]) {
      const isPack = first.type === PACK;
      const batch = this.#queue.splice(0, isPack ? this.#packLength() : 1);
      for (const event of batch) this.#bytes -= event.bytes.length;
      try {
        const id = await publish(this.#transport, this.#topic, {
          ...this.#request,
          content: isPack ? pack(batch) : first,
        });
        batch.forEach((event, index) => event.resolve(isPack ? `${id}.${index}` : id));
      } catch (error) {
        this.#fail(batch, error instanceof OverlayError ? error : new OverlayError(describe(error), undefined, true));
      }
      // A client for tests must go on under fake timers, which may hold back ticks.
      if (!this.#transport.isInMemory) await letCallersReturn();
    }
    this.#sending = undefined;
    // Closing the client must report a failure too.
    if (!this.#unreported) this.#transport.parts.delete(this);
  }

  #packLength(): number {
    let size = 0;
    for (const [index, event] of this.#queue.entries()) {
      size += event.bytes.length + 1;
      if (index > 0 && (size > PACK_BYTES || event.type !== PACK)) return index;
    }
    return this.#queue.length;
  }

  #fail(batch: QueuedEvent[], error: OverlayError): void {
    const unsent = new OverlayError(`an earlier event has failed: ${error.detail}`, error.status);
    this.#unreported ??= error;
    // The sidecar may go on trying, so a later event could overtake these.
    if (error.maybeAccepted) this.#refusal = unsent;
    this.#transport.warn(`publishing on ${this.#topic} has failed: ${error.message}`);
    for (const event of batch) event.reject(error);
    for (const event of this.#queue.splice(0)) event.reject(unsent);
    this.#bytes = 0;
  }
}
