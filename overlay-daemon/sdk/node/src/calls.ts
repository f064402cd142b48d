// The queue in which calls that overlap wait for a shared request.

import type { Frame } from "./frames.js";
import type { CallOptions } from "./options.js";
import { type Call, type Host, type Outcome, SharedRequest } from "./shared-request.js";
import { onLimit } from "./time.js";

/** The sidecar's limits for a shared request. */
const MAX_SHARED_CALLS = 256;
const MAX_SHARED_BYTES = 64 << 10;
/** A call with a larger frame bypasses the queue. */
const MAX_FRAME_BYTES = 16 << 10;
/** A request without an answer keeps the queue busy for so many milliseconds. */
const MAX_BUSY = 10;

/** The fake timers of a test may replace these later, and would then stop the queue. */
const { nextTick } = process;
const { setTimeout, clearTimeout } = globalThis;

/**
 * Resolves once the callers that were just answered have been able to call again. Otherwise two halves of them would
 * alternate.
 */
export function letCallersReturn(): Promise<void> {
  // A tick that a microtask asks for comes after all microtasks, however many a caller needs.
  return new Promise((resolve) => void Promise.resolve().then(() => nextTick(resolve)));
}

class QueuedCall implements Call {
  readonly frame: Frame;
  request?: SharedRequest;
  isFinished = false;
  readonly #resolve: (outcome: Outcome) => void;
  readonly #stopLimit: () => void;

  constructor(frame: Frame, limits: CallOptions, resolve: (outcome: Outcome) => void) {
    this.frame = frame;
    this.#resolve = resolve;
    this.#stopLimit = onLimit(limits, () => this.#giveUp());
  }

  finish(outcome: Outcome): void {
    this.isFinished = true;
    this.#stopLimit();
    this.#resolve(outcome);
  }

  #giveUp(): void {
    this.finish({ error: new Error("timed out"), mayHaveArrived: this.request !== undefined });
    this.request?.leave(this);
  }
}

/**
 * Lets the calls that come while a request is under way share the next one. It makes only their first attempts. Each
 * call in it has a caller that waits, and leaves it once the request before has had 10 ms.
 *
 * A period lasts while the requests that were sent together keep the queue busy.
 */
export class CallQueue {
  readonly #host: Host;
  #waiting: Call[] = [];
  /** The number of the latest period. */
  #period = 0;
  /** The queue is free from this time on, unless calls wait. It is infinite while a dispatch is due. */
  #busyUntil = -Infinity;
  /** It ends a period at `#busyUntil`, and runs only while calls wait. */
  #timer?: NodeJS.Timeout;

  constructor(host: Host) {
    this.#host = host;
  }

  /** Returns no promise if the caller is to send a plain request at once. The promise never rejects. */
  submit(frame: Frame, limits: CallOptions): Outcome | Promise<Outcome> {
    if (frame.size > MAX_FRAME_BYTES || limits.signal?.aborted) return {};
    if (this.#busyUntil !== Infinity) {
      const now = performance.now();
      if (!this.#host.sharesAt(now)) return {};
      if (this.#isFreeAt(now)) return this.#plainOutcome(this.#beginPeriod(now + MAX_BUSY));
      this.#timer ??= setTimeout(() => this.#endPeriod(this.#period), Math.ceil(this.#busyUntil - now));
    }
    return new Promise((resolve) => this.#waiting.push(new QueuedCall(frame, limits, resolve)));
  }

  #isFreeAt(now: number): boolean {
    return now >= this.#busyUntil && this.#waiting.length === 0;
  }

  #plainOutcome(period: number): Outcome {
    return { endPeriod: () => this.#endPeriod(period) };
  }

  /** Replaces the latest period. */
  #beginPeriod(until: number): number {
    if (this.#timer) clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#busyUntil = until;
    return ++this.#period;
  }

  /** Frees the queue, or sends the calls that wait. It does nothing if the period has ended already. */
  #endPeriod(period: number): void {
    if (period !== this.#period) return;
    if (this.#waiting.length === 0) this.#beginPeriod(-Infinity);
    else this.#scheduleDispatch();
  }

  /**
   * Like `#endPeriod`, but keeps the queue busy until the callers have been able to call again. It does that for a late
   * answer too, unless another request keeps the queue busy.
   */
  #endPeriodWithAnswers(period: number): void {
    if (period === this.#period || this.#isFreeAt(performance.now())) this.#scheduleDispatch();
  }

  #scheduleDispatch(): void {
    this.#beginPeriod(Infinity);
    void letCallersReturn().then(() => this.#dispatch());
  }

  /** Sends all calls that wait, in as few requests as the limits allow. */
  #dispatch(): void {
    const groups = groupCalls(this.#waiting);
    this.#waiting = [];
    const now = performance.now();
    const period = this.#beginPeriod(groups.length === 0 ? -Infinity : now + MAX_BUSY);
    for (const calls of groups) {
      if (calls.length > 1 && this.#host.sharesAt(now)) void this.#share(calls, period);
      else for (const call of calls) call.finish(this.#plainOutcome(period));
    }
  }

  async #share(calls: Call[], period: number): Promise<void> {
    const request = new SharedRequest(this.#host, calls, () => this.#endPeriodWithAnswers(period));
    await request.run();
    this.#endPeriod(period);
  }
}

/** Returns the calls of each request. It leaves out those that have given up. */
function groupCalls(waiting: Call[]): Call[][] {
  const groups: Call[][] = [];
  let group: Call[] | undefined;
  let size = 0;
  for (const call of waiting) {
    if (call.isFinished) continue;
    if (!group || group.length === MAX_SHARED_CALLS || size + call.frame.size > MAX_SHARED_BYTES) {
      group = [];
      groups.push(group);
      size = 0;
    }
    group.push(call);
    size += call.frame.size;
  }
  return groups;
}
