// One request that carries several calls of a queue.

import type { IncomingMessage } from "node:http";
import { AnswerParser, type CallAnswer, type Frame, joinFrames } from "./frames.js";
import type { Response } from "./transport.js";

/** After the last answer, the response has so many milliseconds to end. Its connection can then be used again. */
const DRAIN_TIMEOUT = 5_000;

/** The result of sending a request once, alone or as a call of a shared request. */
export interface Attempt {
  /** Its body is empty for a stream. */
  response?: Response;
  /** It is set for a successful request with a streamed body. */
  stream?: { head: IncomingMessage; sentAt: number };
  token?: string;
  /** Why there is no response. */
  error?: unknown;
  /** Whether the sidecar may have got the request without answering it. */
  mayHaveArrived?: boolean;
}

/** How a call leaves the queue. Without a response or an error, it goes on alone at once. */
export interface Outcome extends Attempt {
  /** The call keeps the queue busy, and must call this after its next attempt. */
  endPeriod?: () => void;
}

/** A call that has found its queue busy. */
export interface Call {
  readonly frame: Frame;
  /** It is set once the call is sent. */
  request?: SharedRequest;
  readonly isFinished: boolean;
  finish(outcome: Outcome): void;
}

/** What shared requests need from the transport. */
export interface Host {
  /** Sends the frames once. It never rejects. The signal counts only until the head of the response. */
  sendFrames(bytes: Buffer, signal: AbortSignal): Promise<Attempt>;
  /** Whether requests may be shared at this time of `performance.now`. */
  sharesAt(now: number): boolean;
  warn(text: string): void;
}

/** Whether a write that has failed with this status may have been accepted. */
export function leavesOutcomeOpen(status: number): boolean {
  return status >= 500 && status !== 503;
}

/**
 * It is never repeated, since that could undo a later write of a caller who has given up. It ends with the client,
 * when a `set` gives up, or when no caller waits for it any more.
 */
export class SharedRequest {
  readonly #host: Host;
  readonly #calls: Call[];
  readonly #aborted = new AbortController();
  #onFirstAnswer?: () => void;
  #unanswered: number;
  #head?: IncomingMessage;

  constructor(host: Host, calls: Call[], onFirstAnswer: () => void) {
    this.#host = host;
    this.#calls = calls;
    this.#onFirstAnswer = onFirstAnswer;
    this.#unanswered = calls.length;
    for (const call of calls) call.request = this;
  }

  /** Resolves once all its calls are finished. It never rejects. */
  async run(): Promise<void> {
    const frames = joinFrames(this.#calls.map((call) => call.frame));
    const sent = await this.#host.sendFrames(frames, this.#aborted.signal);
    const status = sent.response?.status ?? 0;
    this.#head = sent.stream?.head;
    if (this.#head && status === 200 && !this.#aborted.signal.aborted) await this.#receive(this.#head, sent.token);
    else this.#head?.destroy();

    // Each unanswered call goes on alone.
    const mayHaveArrived = sent.mayHaveArrived || status === 200 || leavesOutcomeOpen(status);
    for (const call of this.#calls) if (!call.isFinished) call.finish({ mayHaveArrived });
  }

  /** Notes that a call has given up. */
  leave(call: Call): void {
    this.#unanswered--;
    // Only a hang-up stops a `set` in the sidecar, where it could otherwise overwrite its caller's next write.
    if (call.frame.method !== "PUT" && this.#unanswered > 0) return;
    this.#aborted.abort();
    this.#head?.destroy();
  }

  /** Hands out answers until the response ends, fails or is malformed. */
  #receive(head: IncomingMessage, token: string | undefined): Promise<void> {
    const parser = new AnswerParser(this.#calls.length);
    const handOut = (answer: CallAnswer) => this.#handOut(answer, token);
    let drain: NodeJS.Timeout | undefined;
    head.on("data", (chunk: Buffer) => {
      // Nothing after a malformed frame counts.
      if (head.destroyed) return;
      try {
        parser.push(chunk, handOut);
      } catch {
        head.destroy();
      }
      if (this.#unanswered === 0 && !head.complete) drain ??= setTimeout(() => head.destroy(), DRAIN_TIMEOUT);
    });
    return new Promise((resolve) => {
      const end = () => {
        clearTimeout(drain);
        resolve();
      };
      head.on("error", end).on("close", end);
      if (head.destroyed) end();
    });
  }

  #handOut(answer: CallAnswer, token: string | undefined): void {
    this.#onFirstAnswer?.();
    this.#onFirstAnswer = undefined;
    if (answer.warnings) for (const warning of answer.warnings) this.#host.warn(warning);
    const call = this.#calls[answer.call];
    if (!call || call.isFinished) return;
    this.#unanswered--;
    // A value that is too large to share a response is read alone.
    call.finish(answer.status === 421 ? {} : { response: answer, token });
  }
}
