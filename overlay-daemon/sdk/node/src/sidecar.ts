// Sends requests to the sidecar, and repeats them where that is safe.

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import * as http from "node:http";
import * as https from "node:https";
import { urlToHttpOptions } from "node:url";
import { CallQueue } from "./calls.js";
import { clock } from "./clock.js";
import type { Connection } from "./connection.js";
import { describe, OverlayError } from "./error.js";
import { CALLS, frameOf } from "./frames.js";
import { Receiver } from "./receiver.js";
import { type Attempt, type Host, leavesOutcomeOpen, type Outcome } from "./shared-request.js";
import { MAX_TIMER, pause, RETRY_PAUSE, TIMEOUT } from "./time.js";
import { type Request, type Response, Transport } from "./transport.js";

/** A subscription with a longer path is sent as a form. Proxies often take only 8 KiB of URL and headers. */
const LONG_PATH = 4 << 10;
/** The sidecar takes 64 KiB of URL and headers. Its advice for more is to send a form, which only a subscription can. */
const MAX_PATH = 56 << 10;
/** The agent keeps as many connections as were in use at once, up to this number. */
const MAX_IDLE_CONNECTIONS = 1024;
/** A sidecar or proxy refuses the route for shared requests with these. */
const UNSUPPORTED_STATUSES = new Set([403, 404, 405]);
/** Calls then go alone for so many milliseconds. */
const SINGLY_PERIOD = 60_000;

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

/** What all attempts of a call have in common. */
interface CallState {
  deadline: number;
  /** Only a write has one. */
  idempotencyKey?: string;
}

/** An attempt that has got a success, or the news that a key is absent. */
type Answered = Attempt & { response: Response };

interface HttpResponse {
  head: http.IncomingMessage;
  /** It is empty for a stream, which is read from `head`. */
  body: Buffer;
  sentAt: number;
}

/** The address, token and connections of one client. @internal */
export class Sidecar extends Transport implements Host {
  readonly isTokenRenewable: boolean;
  readonly isImmediate = false;
  readonly isInMemory = false;
  readonly #url: URL;
  /** An IPv6 address has no brackets here. */
  readonly #hostname: http.RequestOptions["hostname"];
  readonly #readToken: () => string;
  /** Unlike the global agent, this one never uses a proxy. */
  readonly #agent: http.Agent;
  /** Reads have their own queue, so that they stay quick while writes hang. */
  readonly #reads = new CallQueue(this);
  readonly #writes = new CallQueue(this);
  #singlyUntil = -Infinity;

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
    this.#agent = new this.#protocol.Agent({ keepAlive: true, maxFreeSockets: MAX_IDLE_CONNECTIONS });
  }

  get #protocol(): typeof http | typeof https {
    return this.#url.protocol === "https:" ? https : http;
  }

  async send(request: Request): Promise<Response> {
    const state = beginCall(request);
    let queued: Outcome = {};
    if (request.mayShare) {
      const queue = request.method === "GET" ? this.#reads : this.#writes;
      const submitted = queue.submit(frameOf(request, state.idempotencyKey), request);
      queued = submitted instanceof Promise ? await submitted : submitted;
      if (isAnswered(queued)) return queued.response;
    }
    try {
      return (await this.#repeat(request, state, queued)).response;
    } finally {
      // The call may end before it has made an attempt.
      queued.endPeriod?.();
    }
  }

  async connect<Event>(request: Request): Promise<Connection<Event>> {
    const { stream } = await this.#repeat({ ...request, isStream: true }, beginCall(request), {});
    const { head, sentAt } = stream as NonNullable<Attempt["stream"]>;
    return new Receiver<Event>(head, sentAt).connection;
  }

  async sendFrames(bytes: Buffer, signal: AbortSignal): Promise<Attempt> {
    if (this.closed.aborted) return {};
    const content = { type: CALLS, bytes };
    const request = { method: "POST", path: "/calls", content, signal, isStream: true } as const;
    const sent = await this.#attempt(request, { deadline: Infinity });
    if (UNSUPPORTED_STATUSES.has(sent.response?.status ?? 0)) this.#singlyUntil = performance.now() + SINGLY_PERIOD;
    return sent;
  }

  sharesAt(now: number): boolean {
    return now >= this.#singlyUntil;
  }

  /** Makes attempts until the deadline, and goes on from where a queue has left the call. */
  async #repeat(original: HttpRequest, state: CallState, queued: Outcome): Promise<Answered> {
    const request = withinLimits(original);
    const { deadline } = state;
    const isWrite = original.method !== "GET";
    let maybeAccepted = isWrite && queued.mayHaveArrived === true;
    let status: number | undefined;
    let detail = "";

    let last: Attempt | undefined = queued.response || queued.error ? queued : undefined;
    for (; last || (!this.closed.aborted && !request.signal?.aborted); last = undefined) {
      last ??= await this.#attempt(request, state);
      queued.endPeriod?.();
      if (isAnswered(last)) return last;
      let wait = RETRY_PAUSE;
      if (last.response) {
        status = last.response.status;
        detail = problemDetail(last.response);
        maybeAccepted ||= isWrite && leavesOutcomeOpen(status);
        wait = this.#pauseAfter(last.response, last.token);
      } else {
        maybeAccepted ||= isWrite && last.mayHaveArrived === true;
        // If the deadline has cut this attempt short, an earlier answer explains more.
        if (status === undefined || performance.now() + wait < deadline) {
          status = undefined;
          detail = this.#describeFailure(last.error);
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

  /** Returns the pause before the next attempt, which is infinite if the refusal is final. */
  #pauseAfter({ status, headers }: Response, usedToken: string | undefined): number {
    const retryAfter = headers["retry-after"] ?? "";
    if (/^\d+$/.test(retryAfter)) return Math.max(Number(retryAfter) * 1000, RETRY_PAUSE);
    if (status !== 401) return Infinity;
    try {
      return this.#readToken() === usedToken ? Infinity : 0;
    } catch {
      // The file may yet be written.
      return RETRY_PAUSE;
    }
  }

  #describeFailure(error: unknown): string {
    if (error instanceof TokenError) return error.message;
    // OpenSSL says this about an answer that is not TLS.
    const isPlain = describe(error).includes("wrong version number");
    const cause = isPlain ? "it does not speak TLS, so begin its address with http://" : describe(error);
    return `no answer from the sidecar at ${this.#url.origin}: ${cause}`;
  }

  /** Sends a request once. It never rejects. */
  async #attempt(request: HttpRequest, { deadline, idempotencyKey }: CallState): Promise<Attempt> {
    const progress = { isConnected: false, deadline };
    try {
      const token = this.#readToken();
      if (token.includes("\0")) throw new TokenError("the token seems to be UTF-16: save its file as UTF-8");
      if (!/^[!-~]+$/.test(token)) throw new TokenError("the token is empty, or has characters that no token has");
      const headers = { ...request.headers };
      if (idempotencyKey) headers["idempotency-key"] = idempotencyKey;
      if (request.content) headers["content-type"] = request.content.type;
      headers.authorization = `Bearer ${token}`;
      const { head, body, sentAt } = await this.#roundTrip(request, headers, progress);
      for (const warning of warningsOf(head)) this.warn(warning);
      const response = { status: head.statusCode ?? 0, headers: head.headers, body };
      const isStreamed = request.isStream && isAnswer(response.status, head.headers);
      return { response, token, stream: isStreamed ? { head, sentAt } : undefined };
    } catch (error) {
      return { error, mayHaveArrived: progress.isConnected };
    }
  }

  async #roundTrip(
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
      const body =
        request.isStream && isAnswer(head.statusCode ?? 0, head.headers) ? Buffer.alloc(0) : await readBody(head);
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

function beginCall({ method, timeout }: Request): CallState {
  const deadline = performance.now() + (timeout ?? TIMEOUT);
  return { deadline, idempotencyKey: method === "GET" ? undefined : randomUUID() };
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

function isAnswer(status: number, headers: http.IncomingHttpHeaders): boolean {
  // Only the 404 of an absent key has this header. Any other comes from a wrong path.
  return status < 300 || (status === 404 && "overlay-current" in headers);
}

function isAnswered(attempt: Attempt): attempt is Answered {
  return attempt.response !== undefined && isAnswer(attempt.response.status, attempt.response.headers);
}

function problemDetail({ status, body }: Response): string {
  const reason = http.STATUS_CODES[status] ?? "";
  try {
    return (JSON.parse(body.toString()) as { detail?: string }).detail ?? reason;
  } catch {
    return reason;
  }
}
