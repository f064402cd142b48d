// The lines of one response that wait for their reader, and the deadline until which that reader is current.
//
// A line from a buffer proves nothing about the present. So each line has a stamp: a time before its arrival, such that
// all that the sidecar wrote before it precedes the line. A reader takes a line only when it has handled the one before,
// so it then has everything up to the stamp.

import type { IncomingHttpHeaders } from "node:http";
import { clock } from "./clock.js";
import { parseJson } from "./json.js";

/** A reader is current while it has all that the sidecar wrote more than so many milliseconds ago. */
const MAX_LAG = 5_000;

/** What fills a connection. */
export interface Source {
  /** The reader is about to take a line. It first waits for the promise, if there is one. */
  beforeRead?(): Promise<void> | undefined;
  close(): void;
}

interface Line {
  text: string;
  stamp: number;
}

/** One response with lines of JSON. Its source bounds `unread`. */
export class Connection<Event> {
  readonly headers: IncomingHttpHeaders;
  /** What the sidecar has said last. */
  saysCurrent: boolean;
  /** The sidecar's explanation, if it says that it is not current. */
  doubt?: string;
  /** The `reason` of the last position event, such as "partition". */
  reason?: string;
  isClosed = false;
  /** The length of the lines that wait. */
  unread = 0;
  readonly #source: Source;
  /** A queue of two stacks. The next line is the last of `#leaving`. */
  #arriving: Line[] = [];
  #leaving: Line[] = [];
  #deadline: number;
  /** When the reader came back after its deadline. Only a later stamp shows that it has caught up. */
  #lapsedAt?: number;
  /** Why no more lines will arrive. */
  #ending?: Error;
  /** It is set while the reader waits for a line. */
  #wakeReader?: () => void;
  readonly #idleWaiters: (() => void)[] = [];

  /** `stamp` is a time before the sidecar wrote the headers. */
  constructor(headers: IncomingHttpHeaders, stamp: number, source: Source) {
    this.headers = headers;
    this.saysCurrent = headers["overlay-current"] === "true";
    this.#deadline = stamp + MAX_LAG;
    this.#source = source;
  }

  isCurrentAt(now: number): boolean {
    return this.saysCurrent && now < this.#deadline && !this.#ending;
  }

  /** Whether no more lines will arrive. */
  get hasEnded(): boolean {
    return this.#ending !== undefined;
  }

  get isOverdue(): boolean {
    return clock.now() >= this.#deadline;
  }

  /** Why the connection is not current, for an error's text. */
  get explanation(): string {
    if (this.#ending) return this.#ending.message;
    if (this.isOverdue) return "it is over 5 s behind its sidecar";
    return this.doubt ?? "the sidecar has yet to catch up with the mesh";
  }

  push(text: string, stamp: number): void {
    if (this.#ending) return;
    this.#arriving.push({ text, stamp });
    this.unread += text.length;
    this.#wake();
  }

  /** The reader gets the lines that have arrived, and then the error. */
  end(error: Error): void {
    this.#ending ??= error;
    this.#source.close();
    this.#wake();
  }

  async read(): Promise<Event> {
    const turn = this.#source.beforeRead?.();
    if (turn) await turn;
    let line: Line | undefined;
    while (!(line = this.#take())) {
      if (this.#ending) throw this.#ending;
      this.#reportIdle();
      await new Promise<void>((resolve) => (this.#wakeReader = resolve));
    }
    this.#renew(line.stamp);
    return parseJson(line.text) as Event;
  }

  /** Resolves once the reader has handled all lines that have arrived, or has closed the connection. */
  async idle(): Promise<void> {
    if (!this.#wakeReader && !this.isClosed) await new Promise<void>((resolve) => this.#idleWaiters.push(resolve));
  }

  close(): void {
    this.isClosed = true;
    this.#arriving = [];
    this.#leaving = [];
    this.end(new Error("the connection is closed"));
    this.#reportIdle();
  }

  #take(): Line | undefined {
    if (this.#leaving.length === 0) {
      this.#leaving = this.#arriving.reverse();
      this.#arriving = [];
    }
    const line = this.#leaving.pop();
    if (line) this.unread -= line.text.length;
    return line;
  }

  #renew(stamp: number): void {
    const now = clock.now();
    if (now >= this.#deadline) this.#lapsedAt ??= now;
    if (this.#lapsedAt !== undefined && stamp < this.#lapsedAt) return;
    this.#lapsedAt = undefined;
    this.#deadline = stamp + MAX_LAG;
  }

  #wake(): void {
    this.#wakeReader?.();
    this.#wakeReader = undefined;
  }

  #reportIdle(): void {
    for (const resolve of this.#idleWaiters.splice(0)) resolve();
  }
}
