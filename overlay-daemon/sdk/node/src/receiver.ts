// Reads a streamed response ahead of the application, and stamps its lines as connection.ts describes.

import type { IncomingMessage } from "node:http";
import { StringDecoder } from "node:string_decoder";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Connection, type Source } from "./connection.js";

/** The sidecar sends a line at least each second. After so many milliseconds without a byte, the connection ends. */
const SILENCE = 5_000;
/** An event has at most 6 MiB. */
const MAX_LINE_LENGTH = 8 << 20;
/** Reading pauses while so much waits for the application. */
const MAX_UNREAD = 1 << 20;
/**
 * A turn of the event loop that brings fewer bytes has emptied the socket. With a backlog, a turn brings at least one
 * TCP window, which has twice this size or more.
 */
const QUIET_TURN_BYTES = 32 << 10;
/** A reader that has had lines for so many milliseconds in a row lets the event loop turn, which reads the socket. */
const TIME_SLICE = 10;

/** The source of a connection to the sidecar. */
export class Receiver<Event> implements Source {
  readonly connection: Connection<Event>;
  readonly #response: IncomingMessage;
  readonly #decoder = new StringDecoder("utf8");
  readonly #silence = setTimeout(() => void this.#checkSilence(), SILENCE);
  #partial = "";
  #receivedBytes = 0;
  /** The last time at which the socket was found empty. */
  #emptyAt: number;
  #isProbing = false;
  /** Whether reading was paused at any time since the probe's turn began. */
  #wasPaused = false;
  #sliceBegan = performance.now();

  constructor(response: IncomingMessage, sentAt: number) {
    this.connection = new Connection(response.headers, sentAt, this);
    this.#response = response;
    this.#emptyAt = sentAt;
    response.on("data", (chunk: Buffer) => this.#receive(chunk));
    response.on("error", (error) => this.connection.end(error));
    response.on("close", () => this.connection.end(new Error("the sidecar has ended the response")));
  }

  beforeRead(): Promise<void> | undefined {
    if (this.#response.isPaused() && !this.#response.destroyed && this.connection.unread < MAX_UNREAD) {
      this.#response.resume();
      this.#silence.refresh();
    }
    if (performance.now() - this.#sliceBegan < TIME_SLICE) return undefined;
    return nextTurn().then(() => void (this.#sliceBegan = performance.now()));
  }

  close(): void {
    clearTimeout(this.#silence);
    this.#response.destroy();
  }

  #receive(chunk: Buffer): void {
    this.#receivedBytes += chunk.length;
    this.#silence.refresh();
    const lines = this.#decoder.write(chunk).split("\n");
    lines[0] = this.#partial + lines[0];
    this.#partial = lines.pop() ?? "";
    for (const line of lines) this.connection.push(line, this.#emptyAt);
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
    let bytes;
    do {
      const began = performance.now();
      const receivedBefore = this.#receivedBytes;
      this.#wasPaused = this.#response.isPaused();
      await nextTurn();
      bytes = this.#receivedBytes - receivedBefore;
      if (bytes < QUIET_TURN_BYTES && !this.#wasPaused) this.#emptyAt = began;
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
