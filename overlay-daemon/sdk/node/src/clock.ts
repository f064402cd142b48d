// A monotonic clock that also counts the time for which the machine has slept or was paused, in milliseconds.
//
// That time shows as a jump of the wall clock. Reading both clocks would slow each cache hit down, so they are compared at
// most once in a millisecond. The monotonic clock runs for longer than that while a machine falls asleep and wakes.

const COMPARE_EVERY = 1;
/** The clocks are read one after the other, so their difference always varies a little. */
const TOLERANCE = 1_000;
/** A stall between those reads would look like a sleep. So reads that take longer than this are repeated, a few times. */
const MAX_STALL = 100;
const ATTEMPTS = 3;

const state = { comparedAt: performance.now(), asleep: 0, difference: readDifference() };

function now(): number {
  const running = performance.now();
  // The fake timers of a test set that clock back.
  if (Math.abs(running - state.comparedAt) >= COMPARE_EVERY) compare(running);
  return running + state.asleep;
}

/** The time of all sleeps so far. */
function slept(): number {
  now();
  return state.asleep;
}

function compare(running: number): void {
  const difference = readDifference();
  if (difference - state.difference > TOLERANCE) state.asleep += difference - state.difference;
  state.difference = difference;
  state.comparedAt = running;
}

function readDifference(): number {
  for (let attempt = 1; ; attempt++) {
    const before = performance.now();
    const wall = Date.now();
    if (performance.now() - before <= MAX_STALL || attempt === ATTEMPTS) return wall - before;
  }
}

export const clock = { now, slept };
