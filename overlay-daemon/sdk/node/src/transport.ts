// What the parts of a client need from the sidecar, or from the exchange in memory.

import { setMaxListeners } from "node:events";
import type { IncomingHttpHeaders } from "node:http";
import type { Connection } from "./connection.js";
import type { Content } from "./encoding.js";
import type { OverlayError } from "./error.js";
import { parseJson } from "./json.js";
import type { CallOptions } from "./options.js";

/** The same warning is logged only once in so many milliseconds. */
const WARNING_INTERVAL = 60_000;

export interface Request extends CallOptions {
  method: "GET" | "POST" | "PUT" | "DELETE";
  path: string;
  headers?: Record<string, string>;
  content?: Content;
  /** The first attempt may share a request with other calls. */
  mayShare?: boolean;
  /** The request keeps no process alive. */
  isBackground?: boolean;
  /** Gets each failure after which the request is repeated. */
  onRetry?: (error: OverlayError) => void;
}

export interface StreamRequest extends Request {
  /** The reader runs no code of the application, so a writer in this process may wait for it. */
  isPrompt: boolean;
}

export interface Response {
  status: number;
  headers: IncomingHttpHeaders;
  /** It may be a view of the answers to many calls, so copy what the application keeps. */
  body: Buffer;
}

export function emitWarning(text: string): void {
  process.emitWarning(text, "OverlayWarning");
}

/** Answers the requests of one client. */
export abstract class Transport {
  /** What must be closed with the client. */
  readonly parts = new Set<{ close(): unknown }>();
  abstract readonly isTokenRenewable: boolean;
  /** Whether a stream is current, and has its events, from the moment at which it asks for them. */
  abstract readonly isImmediate: boolean;
  abstract readonly isInMemory: boolean;
  readonly #closed = new AbortController();
  readonly #warned = new Map<string, number>();

  constructor() {
    // Each call that waits for its next attempt listens.
    setMaxListeners(Infinity, this.#closed.signal);
  }

  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  /** Rejects with an `OverlayError`, unless the answer is a success or says that a key is absent. */
  abstract send(request: Request): Promise<Response>;

  /** Like `send`, for a subscription or watch. */
  abstract connect<Event>(request: StreamRequest): Promise<Connection<Event>>;

  /** Returns the members of the answer, and logs its warnings. */
  async sendForJson<T>(request: Request): Promise<T> {
    const members = parseJson((await this.send(request)).body.toString()) as T & { warnings?: string[] };
    for (const warning of members.warnings ?? []) this.warn(warning);
    return members;
  }

  warn(text: string): void {
    if (performance.now() < (this.#warned.get(text) ?? 0)) return;
    if (this.#warned.size >= 64) this.#warned.clear();
    this.#warned.set(text, performance.now() + WARNING_INTERVAL);
    emitWarning(text);
  }

  close(): void {
    this.#closed.abort();
  }
}
