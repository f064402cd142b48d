"""The content of large values, which lists and watches only name. Several are read at once."""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from ._connection import Event
from ._process import start_thread
from ._sidecar import OverlayError, Sidecar
from ._values import Answer, get_request, read_answer

# The sidecar has 16 turns for all downloads of its pod.
_MAX_DOWNLOADS = 8
# Larger downloads fill the link on their own.
_MAX_BYTES = 1 << 20
# A watch holds back the small values between large ones, too.
_MAX_ENTRIES = 256

# The answer for each key, or the error of its download.
type Results = dict[str, Answer | BaseException]


def fits(batch: Sequence[Event], entry: Event) -> bool:
    """Whether an entry may join a batch, whose large values are downloaded at once."""
    if len(batch) == _MAX_ENTRIES:
        return False
    if "object" not in entry:
        return True
    sizes = [each["size"] for each in batch if "object" in each]
    return not sizes or (len(sizes) < _MAX_DOWNLOADS and sum(sizes) + entry["size"] <= _MAX_BYTES)


def batches(entries: Iterable[Event]) -> Iterator[list[str]]:
    """Cuts the keys of the large values into batches."""
    batch: list[Event] = []
    for entry in entries:
        if "object" not in entry:
            continue
        if not fits(batch, entry):
            yield large_keys(batch)
            batch = []
        batch.append(entry)
    yield large_keys(batch)


def large_keys(entries: Iterable[Event]) -> list[str]:
    return [entry["key"] for entry in entries if "object" in entry]


def download(sidecar: Sidecar, keys: Sequence[str], timeout: float) -> Results:
    """Reads the first key in this thread, and each further one in a thread of its own.

    Downloads share a link, so each has the time that all would have one after the other.
    """
    results: Results = {}

    def read(key: str, caught: type[Exception]) -> None:
        try:
            results[key] = read_answer(sidecar.send(get_request(key, timeout * len(keys))))
        except caught as error:
            results[key] = error

    threads = {key: start_thread("overlay-download", partial(read, key, Exception), daemon=True) for key in keys[1:]}
    for key in keys:
        if thread := threads.get(key):
            thread.join()
        else:
            # Another exception may be a signal handler's, and must not wait for the threads.
            read(key, OverlayError)
    return results


async def download_async(sidecar: Sidecar, keys: Sequence[str], timeout: float) -> Results:
    async def read(key: str) -> Answer:
        return read_answer(await sidecar.send_async(get_request(key, timeout * len(keys))))

    results = await asyncio.gather(*map(read, keys), return_exceptions=True)
    return dict(zip(keys, results, strict=True))


def answers_or_raise(results: Results) -> dict[str, Answer]:
    return {key: answer_or_raise(result) for key, result in results.items()}


def answer_or_raise(result: Answer | BaseException) -> Answer:
    if isinstance(result, BaseException):
        raise result
    return result
