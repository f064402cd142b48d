"""`tests/bench hits`: the CPU time of a cache hit in each library, beside the language's usual cache.

The argument is a folder with the built programs. Each program fills its caches with 10,000 entries that have a
lifetime, and reads one key. Its caches take turns, and it prints a line for each turn: the cache, a tab, and the
nanoseconds of a hit.
"""

import statistics
import subprocess
import sys
from pathlib import Path

# The first one only warms up.
ROUNDS = 1 + 15


def measure(command: list[str | Path]) -> dict[str, list[float]]:
    turns: dict[str, list[float]] = {}
    for line in subprocess.check_output([*command, str(ROUNDS)], text=True).splitlines():
        cache, nanoseconds = line.split("\t")
        turns.setdefault(cache, []).append(float(nanoseconds))
    return {cache: figures[1:] for cache, figures in turns.items()}


def main() -> None:
    built = Path(sys.argv[1])
    commands: dict[str, list[str | Path]] = {
        "Python": [sys.executable, Path(__file__).with_name("hits.py")],
        "Node.js": ["node", built / "hits.mjs"],
        "Go": [built / "hits"],
        "Rust": [built / "library-hits"],
    }
    print("| language | cache | CPU ns for each hit |\n| --- | --- | --- |")
    for language, command in commands.items():
        for cache, figures in measure(command).items():
            spread = f"{min(figures):,.0f}\N{EN DASH}{max(figures):,.0f}"
            print(f"| {language} | {cache} | {statistics.median(figures):,.0f} ({spread}) |", flush=True)


main()
