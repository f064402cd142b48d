// Sends requests to the sidecar, and repeats them where that is safe.

import { randomUUID } from "node:crypto";
import { readFile } from "node:fs/promises";
import * as http from "node:http";
import * as https from "node:https";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import type { Content } from "./encoding.js";

/** The default timeout. All times are in milliseconds. */
export const TIMEOUT = 30_000;
/** The pause before a request without an answer is repeated, and before a stream reconnects. */
export const RETRY_PAUSE = 250;
/** The same warning is logged only once in this time. */
const WARNING_INTERVAL = 60_000;
/** A longer timer would fire at once. */
const MAX_TIMER = 2 ** 31 - 1;

export interface ClientOptions {
  /** The sidecar's address. The default is `OVERLAY_URL`. */
  url?: string;
  /** A file that is read for each request. The default is `OVERLAY_TOKEN_FILE`. */
  tokenFile?: string;
  /** A fixed token, in place of the file. */
  token?: string;
}

export interface CallOptions {
  /** For how many milliseconds the request is repeated: by default 30,000, and 5,000 for `get` and `list`. */
  timeout?: number;
  /** Ends the call with an `OverlayError`, whose `cause` is the signal's reason. */
  signal?: AbortSignal;
}

/** A request has failed. */
export class OverlayError extends Error {
  override readonly name = "OverlayError";

  constructor(
    /** What happened, usually in the sidecar's words. */
    readonly detail: string,
    /** The HTTP status, if the sidecar has answered. */
    readonly status?: number,
    /** If this is false, the write has had no effect. */
    readonly maybeAccepted = false,
    options?: { cause?: unknown },
  ) {
    const outcome = maybeAccepted ? " (the mesh may have accepted the write)" : "";
    super(`${status ? `${status}: ` : ""}${detail}${outcome}`, options);
  }
}

/** There is no usable token. The request is repeated, because the file may yet be written. */
class TokenError extends Error {}

/** @internal */
export interface Request extends CallOptions {
  method: "GET" | "POST" | "PUT" | "DELETE";
  path: string;
  headers?: Record<string, string>;
  content?: Content;
  isStream?: boolean;
}

/** @internal */
export interface Response {
  head: http.IncomingMessage;
  /** It is empty for a stream, which is read from `head`. */
  body: Buffer;
}

/** @internal */
export function describe(error: unknown): string {
  return error instanceof Error
    ? error.message || ((error as NodeJS.ErrnoException).code ?? error.name)
    : String(error);
}

/** Waits for that time, or until the signal is aborted. @internal */
export async function pause(milliseconds: number, signal?: AbortSignal): Promise<void> {
  await sleep(milliseconds, undefined, { signal }).catch(() => undefined);
}

/** The address, token and connections of one client. @internal */
export class Sidecar {
  /** What must be closed with the client. */
  readonly parts = new Set<{ close(): unknown }>();
  readonly isTokenRenewable: boolean;
  isClosed = false;
  readonly #url: URL;
  readonly #readToken: () => Promise<string>;
  /** Unlike the global agent, this one never uses a proxy. */
  readonly #agent: http.Agent;
  readonly #warned = new Map<string, number>();

  constructor(options: ClientOptions) {
    const url = options.url || process.env.OVERLAY_URL || "";
    if (!url) {
      throw new TypeError("set OVERLAY_URL to the sidecar's address, such as http://127.0.0.1:9700, or pass url");
    }
    if (!/^https?:\/\/[^/]/.test(url)) {
      throw new TypeError("url or OVERLAY_URL must begin with http:// or https://, as in http://127.0.0.1:9700");
    }
    const token = options.token;
    const tokenFile = options.tokenFile || process.env.OVERLAY_TOKEN_FILE || "";
    if (!token && !tokenFile) throw new TypeError("set OVERLAY_TOKEN_FILE, or pass tokenFile or token");
    this.#url = new URL(url);
    this.#readToken = async () => (token || (await readTokenFile(tokenFile))).trim();
    this.isTokenRenewable = !token;
    this.#agent = new this.#protocol.Agent({ keepAlive: true, maxFreeSockets: 16 });
  }

  get #protocol(): typeof http | typeof https {
    return this.#url.protocol === "https:" ? https : http;
  }

  warn(text: string): void {
    if (performance.now() < (this.#warned.get(text) ?? 0)) return;
    if (this.#warned.size >= 64) this.#warned.clear();
    this.#warned.set(text, performance.now() + WARNING_INTERVAL);
    process.emitWarning(text, "OverlayWarning");
  }

  /** Returns the members of the answer, and logs its warnings. */
  async sendForJson<T>(request: Request): Promise<T> {
    const members = JSON.parse((await this.send(request)).body.toString()) as T & { warnings?: string[] };
    for (const warning of members.warnings ?? []) this.warn(warning);
    return members;
  }

  async send(request: Request): Promise<Response> {
    const deadline = performance.now() + (request.timeout ?? TIMEOUT);
    const isWrite = request.method !== "GET";
    const headers = { ...request.headers };
    if (isWrite) headers["idempotency-key"] = randomUUID();
    if (request.content) headers["content-type"] = request.content.type;
    let maybeAccepted = false;
    let status: number | undefined;
    let detail = "";

    while (!this.isClosed && !request.signal?.aborted) {
      let wait = RETRY_PAUSE;
      const attempt = { isConnected: false, deadline };
      try {
        const token = await this.#readToken();
        if (!/^[!-~]+$/.test(token)) throw new TokenError("the token is empty, or has characters that no token has");
        const response = await this.#attempt(request, { ...headers, authorization: `Bearer ${token}` }, attempt);
        for (const warning of response.head.headersDistinct["overlay-warning"] ?? []) this.warn(warning);
        if (isAnswer(response.head)) return response;
        status = response.head.statusCode ?? 0;
        detail = problemDetail(response);
        maybeAccepted ||= isWrite && status >= 500 && status !== 503;
        attempt.isConnected = false;
        const retryAfter = response.head.headers["retry-after"] ?? "";
        if (/^\d+$/.test(retryAfter)) wait = Math.max(Number(retryAfter) * 1000, RETRY_PAUSE);
        else wait = status === 401 && (await this.#readToken()) !== token ? 0 : Infinity;
      } catch (error) {
        maybeAccepted ||= isWrite && attempt.isConnected;
        // If the deadline has cut this attempt short, an earlier answer explains more.
        if (status === undefined || performance.now() + wait < deadline) {
          status = undefined;
          detail = this.#describeFailure(error);
        }
      }
      if (request.signal?.aborted) break;
      if (performance.now() + wait >= deadline) throw new OverlayError(detail, status, maybeAccepted);
      this.warn(`trying again: ${detail}`);
      await pause(wait, request.signal);
    }
    if (!request.signal?.aborted) throw new OverlayError("the client is closed", undefined, maybeAccepted);
    throw new OverlayError("the call was aborted", status, maybeAccepted, { cause: request.signal.reason });
  }

  #describeFailure(error: unknown): string {
    if (error instanceof TokenError) return error.message;
    // OpenSSL says this about an answer that is not TLS.
    const isPlain = describe(error).includes("wrong version number");
    const cause = isPlain ? "it does not speak TLS, so begin its address with http://" : describe(error);
    return `no answer from the sidecar at ${this.#url.origin}: ${cause}`;
  }

  async #attempt(
    request: Request,
    headers: Record<string, string>,
    attempt: { isConnected: boolean; deadline: number },
  ): Promise<Response> {
    request.signal?.throwIfAborted();
    const path = this.#url.pathname.replace(/\/+$/, "") + request.path;
    const outgoing = this.#protocol.request(this.#url, { method: request.method, path, headers, agent: this.#agent });
    const abort = () => outgoing.destroy(new Error("timed out"));
    const limit = Math.min(attempt.deadline - performance.now(), request.isStream ? TIMEOUT : MAX_TIMER);
    const timer = setTimeout(abort, Math.max(limit, 1));
    request.signal?.addEventListener("abort", abort);
    outgoing.on("socket", (socket) => {
      // Over TLS, nothing is sent until the handshake has succeeded.
      const event = this.#protocol === https ? "secureConnect" : "connect";
      if (socket.connecting) socket.once(event, () => (attempt.isConnected = true));
      else attempt.isConnected = true;
    });
    try {
      const head = await new Promise<http.IncomingMessage>((resolve, reject) => {
        outgoing.on("response", resolve).on("error", reject).end(request.content?.bytes);
      });
      return { head, body: request.isStream && isAnswer(head) ? Buffer.alloc(0) : await buffer(head) };
    } finally {
      clearTimeout(timer);
      request.signal?.removeEventListener("abort", abort);
    }
  }

  close(): void {
    this.isClosed = true;
    this.#agent.destroy();
  }
}

async function readTokenFile(path: string): Promise<string> {
  try {
    return await readFile(path, "latin1");
  } catch (error) {
    throw new TokenError(`cannot read the token file: ${describe(error)}`);
  }
}

function isAnswer({ statusCode = 0, headers }: http.IncomingMessage): boolean {
  // Only the 404 of an absent key has this header. Any other comes from a wrong path.
  return statusCode < 300 || (statusCode === 404 && "overlay-current" in headers);
}

function problemDetail({ head, body }: Response): string {
  try {
    return (JSON.parse(body.toString()) as { detail?: string }).detail ?? head.statusMessage ?? "";
  } catch {
    return head.statusMessage ?? "";
  }
}
