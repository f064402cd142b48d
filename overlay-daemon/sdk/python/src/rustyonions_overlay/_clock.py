"""A monotonic clock that also counts the time for which the machine has slept or was paused.

That time shows as a jump of the wall clock. Reading both clocks would slow each cache hit down, so they are compared at
most once in a millisecond. The monotonic clock runs for longer than that while a machine falls asleep and wakes.
"""

from dataclasses import dataclass
from time import monotonic, time

_COMPARE_EVERY = 0.001
# The clocks are read one after the other, so their difference always varies a little.
_TOLERANCE = 1.0
# A stall between those reads would look like a sleep. So reads that take longer than this are repeated, a few times.
_MAX_STALL = 0.1
_ATTEMPTS = 3


@dataclass(slots=True)
class _State:
    """It is replaced as a whole, since threads share it without a lock."""

    # The monotonic time of the next comparison.
    compare_at: float
    # The seconds of all sleeps.
    asleep: float
    # The difference of the clocks at the last comparison.
    difference: float


def _difference() -> float:
    for _ in range(_ATTEMPTS):
        before = monotonic()
        wall = time()
        if monotonic() - before <= _MAX_STALL:
            break
    return wall - before


state = _State(monotonic(), 0.0, _difference())


def now() -> float:
    global state
    running = monotonic()
    known = state
    if running >= known.compare_at:
        difference = _difference()
        jump = difference - known.difference
        asleep = known.asleep + jump if jump > _TOLERANCE else known.asleep
        known = state = _State(running + _COMPARE_EVERY, asleep, difference)
    return running + known.asleep


def slept() -> float:
    """The seconds of all sleeps so far."""
    now()
    return state.asleep
