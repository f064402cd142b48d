// The invalidations of one cache that the mesh has yet to accept.

import { encode } from "./encoding.js";
import { describe, OverlayError } from "./error.js";
import type { CallOptions } from "./options.js";
import { publish } from "./publisher.js";
import { onLimit, pause, REFUSAL_PAUSE } from "./time.js";
import type { Transport } from "./transport.js";

/** Beyond either limit, one message that empties the other caches replaces all queued keys. */
const MAX_QUEUED_KEYS = 100_000;
const MAX_QUEUED_BYTES = 16 << 20;
/** A message grows only to this size, but a single key may be larger. */
const MESSAGE_BYTES = 256 << 10;
/** Closing the client, or the end of the program, waits for so many milliseconds. */
const CLOSE_TIMEOUT = 5_000;

/** Stands for all keys. */
export const ALL = Symbol("all keys");
export type Keys = readonly string[] | typeof ALL;
/** The message for all keys. */
export const CLEAR = { clear: true };

/** The content of one message, and the calls that wait for it. */
interface Batch {
  keys: string[] | typeof ALL;
  bytes: number;
  calls: Set<Call>;
}

/** A call of `invalidate` or `clear` that has not returned yet. */
interface Call {
  batches: Set<Batch>;
  finish(error?: OverlayError): void;
}

function newBatch(keys: Batch["keys"]): Batch {
  return { keys, bytes: 0, calls: new Set() };
}

function keyCount({ keys }: Batch): number {
  return keys === ALL ? 1 : keys.length;
}

function attach(call: Call, batch: Batch): void {
  call.batches.add(batch);
  batch.calls.add(call);
}

/** Makes the calls of one batch wait for others instead. With no others, they have one less to wait for. */
function replace(batch: Batch, successors: Batch[]): void {
  for (const call of batch.calls) {
    call.batches.delete(batch);
    for (const successor of successors) attach(call, successor);
    if (call.batches.size === 0) call.finish();
  }
}

function fail(batch: Batch, error: OverlayError): void {
  for (const call of batch.calls) call.finish(error);
}

/** The outboxes that have keys to send, and have not had their last chance. They share one listener. */
const unflushed = new Set<Outbox>();

function flushBeforeExit(): void {
  for (const outbox of unflushed) void outbox.close();
}

function setUnflushed(outbox: Outbox, isUnflushed: boolean): void {
  if (isUnflushed && unflushed.size === 0) process.on("beforeExit", flushBeforeExit);
  if (isUnflushed) unflushed.add(outbox);
  else if (unflushed.delete(outbox) && unflushed.size === 0) process.off("beforeExit", flushBeforeExit);
}

/** Packs keys into messages, and sends one at a time until each is accepted, also after its callers have given up. */
export class Outbox {
  readonly #transport: Transport;
  readonly #topic: string;
  /** Batches whose request has not begun. One for all keys is alone here. */
  #queue: Batch[] = [];
  readonly #queuedKeys = new Map<string, Batch>();
  #queuedBytes = 0;
  /** The keys that have left the queue, and are not accepted or given up yet. */
  #keysInFlight = 0;
  #sending?: Promise<void>;
  /** Why the keys that wait are not accepted yet, if an attempt has failed. */
  #failure?: OverlayError;

  constructor(transport: Transport, topic: string) {
    this.#transport = transport;
    this.#topic = topic;
  }

  get unsentKeys(): number {
    return this.#queue.reduce((sum, batch) => sum + keyCount(batch), this.#keysInFlight);
  }

  /** Resolves once the mesh has accepted these keys, in requests that begin after this call. */
  send(keys: Keys, options: CallOptions): Promise<void> {
    return new Promise((resolve, reject) => {
      if (this.#transport.closed.aborted) throw new OverlayError("the client is closed");
      const call: Call = {
        batches: new Set(),
        finish(error) {
          stopLimit();
          for (const batch of call.batches) batch.calls.delete(call);
          if (error) reject(error);
          else resolve();
        },
      };
      const stopLimit = onLimit(options, () => call.finish(this.#expired(options.signal)));
      for (const batch of this.#enqueue(keys)) attach(call, batch);
      if (options.signal?.aborted) call.finish(this.#expired(options.signal));
      // Calls that follow each other without a pause share the first message.
      this.#sending ??= Promise.resolve().then(() => this.#run());
      this.#transport.parts.add(this);
      setUnflushed(this, true);
    });
  }

  /** Waits a while for the keys that are left. The client calls it before it closes its transport. */
  async close(): Promise<void> {
    setUnflushed(this, false);
    await new Promise<void>((resolve) => {
      const stopLimit = onLimit({ timeout: CLOSE_TIMEOUT }, resolve);
      void Promise.resolve(this.#sending).then(stopLimit).then(resolve);
    });
    if (this.#sending) this.#transport.warn(`closing with invalidations on ${this.#topic} that are not accepted yet`);
  }

  #expired(signal?: AbortSignal): OverlayError {
    const status = this.#failure?.status;
    if (signal?.aborted) return new OverlayError("the call was aborted", status, true, { cause: signal.reason });
    return new OverlayError(this.#failure?.detail ?? "no answer from the sidecar: timed out", status, true);
  }

  /** Returns the batches that cover the keys. */
  #enqueue(keys: Keys): Iterable<Batch> {
    if (keys === ALL || this.#queue[0]?.keys === ALL) return [this.#enqueueAll()];
    if (keys.length === 0) return [this.#batchWithRoom(0)];
    const batches = new Set<Batch>();
    for (const key of keys) {
      batches.add(this.#queuedKeys.get(key) ?? this.#enqueueKey(key));
      if (this.#queuedKeys.size > MAX_QUEUED_KEYS || this.#queuedBytes > MAX_QUEUED_BYTES) return [this.#enqueueAll()];
    }
    return batches;
  }

  #enqueueKey(key: string): Batch {
    // A comma or the closing bracket follows it.
    const bytes = Buffer.byteLength(JSON.stringify(key)) + 1;
    const batch = this.#batchWithRoom(bytes);
    (batch.keys as string[]).push(key);
    batch.bytes += bytes;
    this.#queuedKeys.set(key, batch);
    this.#queuedBytes += bytes;
    return batch;
  }

  #batchWithRoom(bytes: number): Batch {
    const last = this.#queue.at(-1);
    if (last && (bytes === 0 || last.bytes + bytes < MESSAGE_BYTES)) return last;
    const batch = newBatch([]);
    this.#queue.push(batch);
    return batch;
  }

  #enqueueAll(): Batch {
    if (this.#queue[0]?.keys === ALL) return this.#queue[0];
    const all = newBatch(ALL);
    for (const batch of this.#queue) replace(batch, [all]);
    this.#queue = [all];
    this.#queuedKeys.clear();
    this.#queuedBytes = 0;
    return all;
  }

  #dequeue(): Batch | undefined {
    const batch = this.#queue.shift();
    if (batch) this.#keysInFlight += keyCount(batch);
    if (!batch || batch.keys === ALL) return batch;
    for (const key of batch.keys) this.#queuedKeys.delete(key);
    this.#queuedBytes -= batch.bytes;
    return batch;
  }

  async #run(): Promise<void> {
    for (let batch = this.#dequeue(); batch; batch = this.#dequeue()) await this.#deliver(batch);
    this.#sending = undefined;
    this.#transport.parts.delete(this);
    setUnflushed(this, false);
  }

  async #deliver(batch: Batch): Promise<void> {
    const error = await this.#publish(batch.keys);
    this.#failure = undefined;
    this.#keysInFlight -= keyCount(batch);
    if (!error) return replace(batch, []);
    if (error.status === 413 && batch.keys !== ALL) return this.#split(batch, batch.keys);
    if (this.#transport.closed.aborted) return fail(batch, error);

    this.#transport.warn(`invalidating on ${this.#topic} has failed: ${error.detail}`);
    const isFinal = error.status === 400 || error.status === 403 || error.status === 413;
    if (isFinal) return fail(batch, error);
    fail(batch, new OverlayError(error.detail, error.status, true));
    this.#failure = error;
    this.#enqueue(batch.keys);
    await pause(REFUSAL_PAUSE, [this.#transport.closed], { ref: false });
  }

  /** Sends a batch that is too large for the mesh in another form. */
  async #split(batch: Batch, keys: string[]): Promise<void> {
    if (keys.length <= 1) return replace(batch, [this.#enqueueAll()]);
    const middle = keys.length >> 1;
    const halves = [newBatch(keys.slice(0, middle)), newBatch(keys.slice(middle))];
    replace(batch, halves);
    this.#keysInFlight += keys.length;
    for (const half of halves) await this.#deliver(half);
  }

  /** Repeats the request until it is accepted or refused, or the client is closed. */
  async #publish(keys: Keys): Promise<OverlayError | undefined> {
    try {
      await publish(this.#transport, this.#topic, {
        content: encode(keys === ALL ? CLEAR : keys),
        timeout: Infinity,
        isBackground: true,
        onRetry: (error) => (this.#failure = error),
      });
      return undefined;
    } catch (error) {
      return error instanceof OverlayError ? error : new OverlayError(describe(error), undefined, true);
    }
  }
}
