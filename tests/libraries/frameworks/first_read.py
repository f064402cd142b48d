"""What the first read of a flag in each process has seen, such as that of a forked worker."""

import os
import time

# A watch waits a second for its values. On a busy machine that may not be enough.
LATE = "not current after the wait"
_first_reads = {}


def first_read(watch, key):
    if os.getpid() not in _first_reads:
        start = time.monotonic()
        answer = watch.get(key)
        if answer.current:
            seen = answer.value and answer.value.data
        else:
            seen = LATE if time.monotonic() - start > 0.9 else "not current at once"
        _first_reads[os.getpid()] = seen
    return _first_reads[os.getpid()]
