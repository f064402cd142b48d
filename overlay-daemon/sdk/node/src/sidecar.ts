// Sends requests to the sidecar, and repeats them where that is safe.

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import * as http from "node:http";
import * as https from "node:https";
import { urlToHttpOptions } from "node:url";
import { clock } from "./clock.js";
import type { Connection } from "./connection.js";
import { describe, OverlayError } from "./error.js";
import { Receiver } from "./receiver.js";
import { MAX_TIMER, pause, RETRY_PAUSE, TIMEOUT } from "./time.js";
import { type Request, type Response, Transport } from "./transport.js";

/** A subscription with a longer path is sent as a form. Proxies often take only 8 KiB of URL and headers. */
const LONG_PATH = 4 << 10;
/** The sidecar takes 64 KiB of URL and headers. Its advice for more is to send a form, which only a subscription can. */
const MAX_PATH = 56 << 10;

export interface ClientOptions {
  /** The sidecar's address. The default is `OVERLAY_URL`. */
  url?: string;
  /** A file that is read for each request. The default is `OVERLAY_TOKEN_FILE`. */
  tokenFile?: string;
  /** A fixed token, in place of the file. */
  token?: string;
}

/** There is no usable token. The request is repeated, because the file may yet be written. */
class TokenError extends Error {}

interface HttpRequest extends Request {
  isStream?: boolean;
}

interface HttpResponse {
  head: http.IncomingMessage;
  /** It is empty for a stream, which is read from `head`. */
  body: Buffer;
  sentAt: number;
}

/** The address, token and connections of one client. @internal */
export class Sidecar extends Transport {
  readonly isTokenRenewable: boolean;
  readonly isImmediate = false;
  readonly #url: URL;
  /** An IPv6 address has no brackets here. */
  readonly #hostname: http.RequestOptions["hostname"];
  readonly #readToken: () => string;
  /** Unlike the global agent, this one never uses a proxy. */
  readonly #agent: http.Agent;

  constructor(options: ClientOptions) {
    super();
    const url = options.url || process.env.OVERLAY_URL || "";
    if (!url) {
      throw new TypeError(
        "set OVERLAY_URL to the sidecar's address, such as http://127.0.0.1:9580, or pass url. " +
          "In tests, Client.inMemory() needs no sidecar",
      );
    }
    if (!/^https?:\/\/[^/]/.test(url)) {
      throw new TypeError("url or OVERLAY_URL must begin with http:// or https://, as in http://127.0.0.1:9580");
    }
    const token = options.token;
    const tokenFile = options.tokenFile || process.env.OVERLAY_TOKEN_FILE || "";
    if (!token && !tokenFile) throw new TypeError("set OVERLAY_TOKEN_FILE, or pass tokenFile or token");
    this.#url = new URL(url);
    this.#hostname = urlToHttpOptions(this.#url).hostname;
    // This also trims a byte order mark, with which some editors begin a file.
    this.#readToken = () => (token || readTokenFile(tokenFile)).trim();
    this.isTokenRenewable = !token;
    this.#agent = new this.#protocol.Agent({ keepAlive: true, maxFreeSockets: 16 });
  }

  get #protocol(): typeof http | typeof https {
    return this.#url.protocol === "https:" ? https : http;
  }

  async send(request: Request): Promise<Response> {
    const { head, body } = await this.#repeat(request);
    return { status: head.statusCode ?? 0, headers: head.headers, body };
  }

  async connect<Event>(request: Request): Promise<Connection<Event>> {
    const { head, sentAt } = await this.#repeat({ ...request, isStream: true });
    return new Receiver<Event>(head, sentAt).connection;
  }

  async #repeat(original: HttpRequest): Promise<HttpResponse> {
    const request = withinLimits(original);
    const deadline = performance.now() + (request.timeout ?? TIMEOUT);
    const isWrite = original.method !== "GET";
    const headers = { ...request.headers };
    if (isWrite) headers["idempotency-key"] = randomUUID();
    if (request.content) headers["content-type"] = request.content.type;
    let maybeAccepted = false;
    let status: number | undefined;
    let detail = "";

    while (!this.closed.aborted && !request.signal?.aborted) {
      let wait = RETRY_PAUSE;
      const attempt = { isConnected: false, deadline };
      try {
        const token = this.#readToken();
        if (token.includes("\0")) throw new TokenError("the token seems to be UTF-16: save its file as UTF-8");
        if (!/^[!-~]+$/.test(token)) throw new TokenError("the token is empty, or has characters that no token has");
        const response = await this.#attempt(request, { ...headers, authorization: `Bearer ${token}` }, attempt);
        for (const warning of warningsOf(response.head)) this.warn(warning);
        if (isAnswer(response.head)) return response;
        status = response.head.statusCode ?? 0;
        detail = problemDetail(response);
        maybeAccepted ||= isWrite && status >= 500 && status !== 503;
        attempt.isConnected = false;
        const retryAfter = response.head.headers["retry-after"] ?? "";
        if (/^\d+$/.test(retryAfter)) wait = Math.max(Number(retryAfter) * 1000, RETRY_PAUSE);
        else wait = status === 401 && this.#readToken() !== token ? 0 : Infinity;
      } catch (error) {
        maybeAccepted ||= isWrite && attempt.isConnected;
        // If the deadline has cut this attempt short, an earlier answer explains more.
        if (status === undefined || performance.now() + wait < deadline) {
          status = undefined;
          detail = this.#describeFailure(error);
        }
      }
      if (request.signal?.aborted || this.closed.aborted) break;
      if (performance.now() + wait >= deadline) throw new OverlayError(detail, status, maybeAccepted);
      this.warn(`trying again: ${detail}`);
      request.onRetry?.(new OverlayError(detail, status, maybeAccepted));
      await pause(wait, [request.signal, this.closed], { ref: !request.isBackground });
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
    request: HttpRequest,
    headers: Record<string, string>,
    attempt: { isConnected: boolean; deadline: number },
  ): Promise<HttpResponse> {
    request.signal?.throwIfAborted();
    const sentAt = clock.now();
    const path = this.#url.pathname.replace(/\/+$/, "") + request.path;
    const outgoing = this.#protocol.request({
      hostname: this.#hostname,
      port: this.#url.port,
      method: request.method,
      path,
      headers,
      agent: this.#agent,
    });
    let cut: Error | undefined;
    const abort = () => {
      cut = new Error("timed out");
      outgoing.destroy(cut);
    };
    // These requests may have no deadline, and must not hang on one connection for ever.
    const longest = request.isStream || request.isBackground ? TIMEOUT : MAX_TIMER;
    const timer = setTimeout(abort, Math.max(Math.min(attempt.deadline - performance.now(), longest), 1));
    if (request.isBackground) timer.unref();
    request.signal?.addEventListener("abort", abort);
    outgoing.on("socket", (socket) => {
      if (request.isBackground) socket.unref();
      // Over TLS, nothing is sent until the handshake has succeeded.
      const event = this.#protocol === https ? "secureConnect" : "connect";
      if (socket.connecting) socket.once(event, () => (attempt.isConnected = true));
      else attempt.isConnected = true;
    });
    try {
      const head = await new Promise<http.IncomingMessage>((resolve, reject) => {
        outgoing.on("response", resolve).on("error", reject).end(request.content?.bytes);
      });
      const body = request.isStream && isAnswer(head) ? Buffer.alloc(0) : await readBody(head);
      // After `destroy`, Node.js may discard the rest of a body, and yet end it without an error.
      if (cut) throw cut;
      return { head, body, sentAt };
    } finally {
      clearTimeout(timer);
      request.signal?.removeEventListener("abort", abort);
    }
  }

  override close(): void {
    super.close();
    this.#agent.destroy();
  }
}

/** Returns a request that means the same, and whose URL the sidecar takes. */
function withinLimits(request: HttpRequest): HttpRequest {
  const { path } = request;
  if (path.length > LONG_PATH && path.startsWith("/messages?")) {
    const bytes = Buffer.from(path.slice("/messages?".length));
    const content = { type: "application/x-www-form-urlencoded", bytes };
    return { ...request, method: "POST", path: "/messages", content };
  }
  if (path.length > MAX_PATH) {
    const detail = "a list or watch has at most 64 keys and prefixes, and a key or topic at most 255 bytes";
    throw new OverlayError(detail, 400);
  }
  return request;
}

/** It is synchronous, because other reads wait for the thread pool, which the application may keep busy for long. */
function readTokenFile(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    throw new TokenError(`cannot read the token file: ${describe(error)}`);
  }
}

/** `for await` would cost much of the request's CPU time. */
function readBody(head: http.IncomingMessage): Promise<Buffer> {
  return new Promise((resolve, reject) => {
    const chunks: Buffer[] = [];
    head.on("data", (chunk: Buffer) => chunks.push(chunk));
    head.on("end", () => resolve(Buffer.concat(chunks)));
    head.on("error", reject);
  });
}

function warningsOf(head: http.IncomingMessage): string[] {
  // Node.js builds `headersDistinct` at its first use.
  return "overlay-warning" in head.headers ? (head.headersDistinct["overlay-warning"] ?? []) : [];
}

function isAnswer({ statusCode = 0, headers }: http.IncomingMessage): boolean {
  // Only the 404 of an absent key has this header. Any other comes from a wrong path.
  return statusCode < 300 || (statusCode === 404 && "overlay-current" in headers);
}

function problemDetail({ head, body }: HttpResponse): string {
  try {
    return (JSON.parse(body.toString()) as { detail?: string }).detail ?? head.statusMessage ?? "";
  } catch {
    return head.statusMessage ?? "";
  }
}
