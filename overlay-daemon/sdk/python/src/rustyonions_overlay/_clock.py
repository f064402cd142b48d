"""A monotonic clock that also counts the time for which the machine has slept or was paused.

That time shows as a jump of the wall clock. Reading both clocks would slow each cache hit down, so they are compared at
most once in a millisecond. The monotonic clock runs for longer than that while a machine falls asleep and wakes.
"""

from time import monotonic, time

_COMPARE_EVERY = 0.001
# The clocks are read one after the other, so their difference always varies a little.
_TOLERANCE = 1.0

# The monotonic time of the next comparison, the seconds of all sleeps, and the difference of the clocks. They change
# together, since threads share them without a lock.
state = (monotonic(), 0.0, time() - monotonic())


def now() -> float:
    global state
    running = monotonic()
    compare_at, asleep, difference = state
    if running >= compare_at:
        new_difference = time() - running
        if new_difference - difference > _TOLERANCE:
            asleep += new_difference - difference
        state = (running + _COMPARE_EVERY, asleep, new_difference)
    return running + asleep


def slept() -> float:
    """The seconds of all sleeps so far."""
    now()
    return state[1]
