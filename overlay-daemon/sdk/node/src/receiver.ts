// Reads a streamed response ahead of the application, and stamps its lines as connection.ts describes.

import type { IncomingMessage } from "node:http";
import { StringDecoder } from "node:string_decoder";
import { setImmediate as nextTurn } from "node:timers/promises";
import { clock } from "./clock.js";
import { Connection, type Source } from "./connection.js";

/** The sidecar sends a line at least each second. After so many milliseconds without a byte, the connection ends. */
const SILENCE = 5_000;
/** An event has at most 6 MiB. */
const MAX_LINE_LENGTH = 8 << 20;
/** Reading pauses while so much waits for the application. */
const MAX_UNREAD = 1 << 20;
/**
 * In a turn of the event loop that brings fewer bytes, nothing was on its way. With a backlog, a turn brings at least one
 * TCP window, which has twice this size or more.
 */
const QUIET_TURN_BYTES = 32 << 10;
/** A turn reads a socket until it is empty, but at most 32 times. A turn that brings fewer bytes was not cut short. */
const FULL_TURN_BYTES = 1 << 20;
/**
 * The sidecar's socket holds at most 128 KiB that are unsent, which is two windows. So what the sidecar wrote before a
 * turn emptied our socket has arrived when two more turns have emptied it.
 */
const DRAINS = 3;
/**
 * A reader with waiting lines lets the event loop turn after a slice of time. The slice is as long as the last turn,
 * within these bounds in milliseconds, so that the reader keeps up in a busy loop.
 */
const SHORTEST_SLICE = 10;
const LONGEST_SLICE = 100;

/** The source of a connection to the sidecar. */
export class Receiver<Event> implements Source {
  readonly connection: Connection<Event>;
  readonly #response: IncomingMessage;
  readonly #decoder = new StringDecoder("utf8");
  readonly #silence = setTimeout(() => void this.#checkSilence(), SILENCE);
  readonly #slept = clock.slept();
  #partial = "";
  #receivedBytes = 0;
  /** All that the sidecar wrote before this time has arrived. */
  #stamp: number;
  #isProbing = false;
  /** Whether reading was paused at any time since the probe's turn began. */
  #wasPaused = false;
  #sliceEnds = performance.now() + SHORTEST_SLICE;

  constructor(response: IncomingMessage, sentAt: number) {
    this.connection = new Connection(response.headers, sentAt, this);
    this.#response = response;
    this.#stamp = sentAt;
    response.on("data", (chunk: Buffer) => this.#receive(chunk));
    response.on("error", (error) => this.connection.end(error));
    response.on("close", () => this.connection.end(new Error("the sidecar has ended the response")));
  }

  beforeRead(): Promise<void> | undefined {
    if (this.#response.isPaused() && !this.#response.destroyed && this.connection.unread < MAX_UNREAD) {
      this.#response.resume();
      this.#silence.refresh();
    }
    return performance.now() < this.#sliceEnds ? undefined : this.#endSlice();
  }

  close(): void {
    clearTimeout(this.#silence);
    this.#response.destroy();
  }

  async #endSlice(): Promise<void> {
    const began = performance.now();
    await nextTurn();
    const now = performance.now();
    this.#sliceEnds = now + Math.min(Math.max(now - began, SHORTEST_SLICE), LONGEST_SLICE);
  }

  #receive(chunk: Buffer): void {
    // The timer counts no sleep. The next line would renew the deadline before its doubt is handled.
    if (clock.slept() - this.#slept >= SILENCE) return this.connection.end(new Error("the machine has slept"));
    this.#receivedBytes += chunk.length;
    this.#silence.refresh();
    const lines = this.#decoder.write(chunk).split("\n");
    lines[0] = this.#partial + lines[0];
    this.#partial = lines.pop() ?? "";
    for (const line of lines) this.connection.push(line, this.#stamp);
    if (this.#partial.length > MAX_LINE_LENGTH) this.connection.end(new Error("an event is too long"));
    if (this.connection.unread >= MAX_UNREAD) {
      this.#response.pause();
      this.#wasPaused = true;
    }
    if (!this.#isProbing) void this.#probe();
  }

  /** Observes whole turns of the event loop until one brings nothing. Node.js has no other way to ask a socket. */
  async #probe(): Promise<void> {
    this.#isProbing = true;
    await nextTurn();
    // When the last turns began, if all of them have emptied the socket.
    const drains: number[] = [];
    let bytes;
    do {
      const began = clock.now();
      const receivedBefore = this.#receivedBytes;
      this.#wasPaused = this.#response.isPaused();
      await nextTurn();
      bytes = this.#receivedBytes - receivedBefore;
      if (this.#wasPaused || bytes >= FULL_TURN_BYTES) {
        drains.length = 0;
      } else if (bytes < QUIET_TURN_BYTES) {
        this.#stamp = began;
        drains.length = 0;
      } else {
        drains.push(began);
        if (drains.length === DRAINS) this.#stamp = drains.shift() ?? began;
      }
    } while (bytes > 0);
    this.#isProbing = false;
  }

  async #checkSilence(): Promise<void> {
    if (this.#response.isPaused()) return;
    // After the event loop was blocked, timers run before the socket is read.
    const receivedBefore = this.#receivedBytes;
    await nextTurn();
    if (this.#receivedBytes === receivedBefore) this.connection.end(new Error("the sidecar is silent"));
  }
}
