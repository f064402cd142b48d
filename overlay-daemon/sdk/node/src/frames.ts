// The format of a shared request and its response. Each call and each answer is a frame: a line of JSON, and then as
// many bytes as its member `length` says.

import type { Request, Response } from "./transport.js";

export const CALLS = "application/vnd.rustyonions.overlay.calls";
/** The limit for an answer's line, and for its body. The sidecar stays far below it. */
const MAX_ANSWER_BYTES = 1 << 20;
const NEWLINE = 10;

export interface Frame {
  method: Request["method"];
  /** Like a header, it has one character for each byte. */
  line: string;
  body: Uint8Array | undefined;
  size: number;
}

/** One frame of a response. */
export interface CallAnswer extends Response {
  /** The index of its call in the request. */
  call: number;
  warnings?: string[];
  length: number;
}

/** Returns the frame of a call. Only a write has content and an idempotency key. */
export function frameOf({ method, path, headers, content }: Request, idempotencyKey: string | undefined): Frame {
  // A method, an escaped path, a key and the library's content types have no character that JSON escapes.
  let line = `{"method":"${method}","path":"${path}"`;
  if (content) {
    line += `,"headers":{"idempotency-key":"${idempotencyKey}","content-type":"${content.type}"`;
    for (const name in headers) line += `,"${name}":${JSON.stringify(headers[name])}`;
    line += `},"length":${content.bytes.length}`;
  }
  line += "}\n";
  return { method, line, body: content?.bytes, size: line.length + (content?.bytes.length ?? 0) };
}

/** Returns the body of a shared request. */
export function joinFrames(frames: Frame[]): Buffer {
  const joined = Buffer.allocUnsafe(frames.reduce((sum, frame) => sum + frame.size, 0));
  let offset = 0;
  for (const { line, body, size } of frames) {
    joined.write(line, offset, "latin1");
    if (body) joined.set(body, offset + line.length);
    offset += size;
  }
  return joined;
}

/** Cuts a response into answers. */
export class AnswerParser {
  readonly #calls: number;
  #unparsed?: Buffer;

  constructor(calls: number) {
    this.#calls = calls;
  }

  /** Passes on each frame that this chunk completes. It throws at a malformed one. */
  push(chunk: Buffer, onAnswer: (answer: CallAnswer) => void): void {
    const bytes = this.#unparsed ? Buffer.concat([this.#unparsed, chunk]) : chunk;
    let start = 0;
    for (let lineEnd = bytes.indexOf(NEWLINE); lineEnd >= 0; lineEnd = bytes.indexOf(NEWLINE, start)) {
      const answer = this.#parseLine(bytes.toString("utf8", start, lineEnd));
      const end = lineEnd + 1 + answer.length;
      if (end > bytes.length) break;
      answer.body = bytes.subarray(lineEnd + 1, end);
      start = end;
      onAnswer(answer);
    }
    if (bytes.length - start > 2 * MAX_ANSWER_BYTES) throw new Error("a frame is too long");
    this.#unparsed = start < bytes.length ? bytes.subarray(start) : undefined;
  }

  #parseLine(line: string): CallAnswer {
    const answer = JSON.parse(line) as CallAnswer;
    const { call, status, length } = answer;
    if (!isWithin(call, 0, this.#calls - 1) || !isWithin(status, 200, 999) || !isWithin(length, 0, MAX_ANSWER_BYTES)) {
      throw new Error("a frame is malformed");
    }
    answer.headers ??= {};
    return answer;
  }
}

function isWithin(value: number, least: number, most: number): boolean {
  return Number.isInteger(value) && value >= least && value <= most;
}
