// A subscription or watch, across all its connections.

import { clock } from "./clock.js";
import type { Connection } from "./connection.js";
import { describe, OverlayError } from "./error.js";
import type { CallOptions } from "./options.js";
import { onLimit, pause, REFUSAL_PAUSE, RETRY_PAUSE } from "./time.js";
import type { Transport } from "./transport.js";

/** A warning names at most so many topics or keys. */
const MAX_NAMES = 5;

interface StreamOptions {
  /** It closes the stream. */
  signal?: AbortSignal;
  /** The reader runs no code of the application. */
  isPrompt?: boolean;
}

/** Connects, reconnects, and knows whether its reader is current. */
export class Stream<Event> {
  connection?: Connection<Event>;
  readonly #transport: Transport;
  /** Its topics or keys, for warnings. */
  readonly #names: string;
  readonly #closed = new AbortController();
  /** Each event asks, and a field is much quicker than the signal. */
  #isClosed = false;
  readonly #signal?: AbortSignal;
  readonly #isPrompt: boolean;
  /** Why the stream has no connection. */
  #failure?: unknown;
  /** They are called whenever the stream may have become current, or is closed. */
  readonly #observers = new Set<() => void>();

  constructor(transport: Transport, names: string | readonly string[], { signal, isPrompt = false }: StreamOptions) {
    this.#transport = transport;
    this.#names = summarize([names].flat());
    this.#signal = signal;
    this.#isPrompt = isPrompt;
    transport.parts.add(this);
    signal?.addEventListener("abort", this.close);
    if (signal?.aborted || transport.closed.aborted) this.close();
  }

  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  get current(): boolean {
    return this.isCurrentAt(clock.now());
  }

  isCurrentAt(now: number): boolean {
    return this.connection ? this.connection.isCurrentAt(now) : this.#transport.isImmediate && !this.isClosed;
  }

  /** Why the stream is not current, in a word. */
  get reason(): string | undefined {
    if (this.current) return undefined;
    const connection = this.connection;
    if (!connection || connection.hasEnded) return "disconnected";
    if (connection.isOverdue) return "behind";
    return connection.reason ?? "behind";
  }

  /**
   * It needs `follow` to run. `subject` begins the error's text. `objection` says why the stream's owner is not current
   * even if the stream is.
   */
  async waitUntilCurrent(subject: string, options: CallOptions, objection?: () => string | undefined): Promise<void> {
    const isCurrent = () => this.current && !objection?.();
    if (isCurrent()) return;
    await new Promise<void>((resolve, reject) => {
      const finish = () => {
        stopLimit();
        this.#observers.delete(observe);
        if (isCurrent()) resolve();
        else reject(this.#notCurrent(subject, options.signal?.reason, this.current ? objection?.() : undefined));
      };
      const observe = () => {
        if (isCurrent() || this.isClosed) finish();
      };
      const stopLimit = onLimit(options, finish);
      this.#observers.add(observe);
      observe();
    });
  }

  async connect(path: string, query: URLSearchParams, timeout?: number): Promise<Connection<Event>> {
    this.connection?.close();
    const headers: Record<string, string> = { accept: "application/x-ndjson" };
    // Unpacking here costs far less than a line for each event.
    if (path === "/messages") headers["overlay-packs"] = "whole";
    this.connection = await this.#transport.connect<Event>({
      method: "GET",
      path: `${path}?${query.toString()}&heartbeat=1s`,
      headers,
      timeout,
      signal: this.closed,
      isPrompt: this.#isPrompt,
      onRetry: (error) => (this.#failure = error),
    });
    this.#failure = undefined;
    if (this.isClosed) this.connection.close();
    return this.connection;
  }

  /** Ends a connection that has failed, and waits until the next one is due. */
  async recover(error: unknown): Promise<void> {
    this.connection?.close();
    if (this.isClosed) return;
    this.#failure = error;
    this.#transport.warn(`connecting again for ${this.#names}: ${describe(error)}`);
    await pause(error instanceof OverlayError ? REFUSAL_PAUSE : RETRY_PAUSE, [this.closed]);
  }

  /** Handles all events, and reconnects until the stream is closed. It never rejects. */
  async follow(
    connect: () => Promise<unknown>,
    handle: (event: Event, connection: Connection<Event>) => unknown,
  ): Promise<void> {
    while (!this.isClosed) {
      try {
        const connection = this.connection;
        if (connection && !connection.isClosed) await handle(await connection.read(), connection);
        else await connect();
        for (const observe of this.#observers) observe();
      } catch (error) {
        await this.recover(error);
      }
    }
  }

  readonly close = (): void => {
    this.#isClosed = true;
    this.#closed.abort(this.#signal?.reason);
    this.connection?.close();
    this.#signal?.removeEventListener("abort", this.close);
    this.#transport.parts.delete(this);
    for (const observe of this.#observers) observe();
  };

  #notCurrent(subject: string, cause: unknown, objection?: string): OverlayError {
    if (this.isClosed) return new OverlayError(`${subject} is closed`);
    const failure = this.#failure;
    if (failure instanceof OverlayError) {
      return new OverlayError(`${subject} is not current: ${failure.detail}`, failure.status, false, { cause });
    }
    const explanation = objection ?? this.connection?.explanation ?? "the sidecar has not answered yet";
    const detail = failure ? describe(failure) : explanation;
    return new OverlayError(`${subject} is not current: ${detail}`, undefined, false, { cause });
  }
}

function summarize(names: string[]): string {
  const listed = names.slice(0, MAX_NAMES).join(", ");
  return names.length > MAX_NAMES ? `${listed} and ${names.length - MAX_NAMES} more` : listed;
}
