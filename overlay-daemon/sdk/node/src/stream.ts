// The connection of a subscription or watch, and the deadline until which it is current.

import type { IncomingMessage } from "node:http";
import { describe, OverlayError, pause, RETRY_PAUSE, type Sidecar } from "./sidecar.js";

/** A connection counts as alive for so long after its last event. The sidecar sends at least one each second. */
const SILENCE = 5_000;
/** The pause before a stream that the sidecar has refused tries again. */
const REFUSAL_PAUSE = 1_000;
/** An event has at most 6 MiB. */
const MAX_LINE_LENGTH = 8 << 20;

/** One response with lines of JSON. The reader takes an event only when it has handled the one before. */
export class Connection<Event> {
  /** What the sidecar has said last. */
  saysCurrent: boolean;
  readonly response: IncomingMessage;
  readonly #chunks: AsyncIterator<string>;
  /** The next line is the last of these. */
  #lines: string[] = [];
  #partial = "";
  #deadline = performance.now() + SILENCE;

  constructor(response: IncomingMessage) {
    this.response = response;
    this.saysCurrent = response.headers["overlay-current"] === "true";
    this.#chunks = response.setEncoding("utf8")[Symbol.asyncIterator]();
  }

  /** Once false, it stays false: old heartbeats may be waiting in a buffer, ahead of newer changes. */
  get isAlive(): boolean {
    return performance.now() < this.#deadline && !this.response.destroyed;
  }

  get current(): boolean {
    return this.saysCurrent && this.isAlive;
  }

  async read(): Promise<Event> {
    let line: string | undefined;
    while ((line = this.#lines.pop()) === undefined) await this.#fill();
    if (this.isAlive) this.#deadline = performance.now() + SILENCE;
    return JSON.parse(line) as Event;
  }

  async #fill(): Promise<void> {
    const timer = setTimeout(() => this.response.destroy(new Error("the sidecar is silent")), SILENCE);
    const chunk = await this.#chunks.next().finally(() => clearTimeout(timer));
    if (chunk.done) throw new Error("the sidecar has ended the response");
    const lines = chunk.value.split("\n");
    lines[0] = this.#partial + lines[0];
    this.#partial = lines.pop() ?? "";
    this.#lines = lines.reverse();
    if (this.#partial.length > MAX_LINE_LENGTH) throw new Error("an event is too long");
  }

  close(): void {
    this.response.destroy();
  }
}

/** A subscription or watch, across all its connections. */
export class Stream<Event> {
  connection?: Connection<Event>;
  readonly #sidecar: Sidecar;
  /** Its topics or keys, for warnings. */
  readonly #names: string;
  readonly #closed = new AbortController();
  readonly #signal?: AbortSignal;

  constructor(sidecar: Sidecar, names: string | readonly string[], signal?: AbortSignal) {
    this.#sidecar = sidecar;
    this.#names = [names].flat().join(", ");
    this.#signal = signal;
    sidecar.parts.add(this);
    signal?.addEventListener("abort", this.close);
    if (signal?.aborted || sidecar.isClosed) this.close();
  }

  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  get isClosed(): boolean {
    return this.#closed.signal.aborted;
  }

  get current(): boolean {
    return this.connection?.current ?? false;
  }

  async connect(path: string, query: URLSearchParams, timeout?: number): Promise<Connection<Event>> {
    this.connection?.close();
    path = `${path}?${query.toString()}&heartbeat=1s`;
    const headers = { accept: "application/x-ndjson" };
    const signal = this.closed;
    const { head } = await this.#sidecar.send({ method: "GET", path, headers, isStream: true, timeout, signal });
    this.connection = new Connection(head);
    if (this.isClosed) this.connection.close();
    return this.connection;
  }

  /** Ends a connection that has failed, and waits until the next one is due. */
  async recover(error: unknown): Promise<void> {
    this.connection?.close();
    if (this.isClosed) return;
    this.#sidecar.warn(`connecting again for ${this.#names}: ${describe(error)}`);
    await pause(error instanceof OverlayError ? REFUSAL_PAUSE : RETRY_PAUSE, this.closed);
  }

  /** Handles all events, and reconnects until the stream is closed. It never rejects. */
  async follow(
    connect: () => Promise<unknown>,
    handle: (event: Event, connection: Connection<Event>) => unknown,
  ): Promise<void> {
    while (!this.isClosed) {
      try {
        const connection = this.connection;
        await (connection?.isAlive ? handle(await connection.read(), connection) : connect());
      } catch (error) {
        await this.recover(error);
      }
    }
  }

  readonly close = (): void => {
    this.#closed.abort(this.#signal?.reason);
    this.connection?.close();
    this.#signal?.removeEventListener("abort", this.close);
    this.#sidecar.parts.delete(this);
  };
}
