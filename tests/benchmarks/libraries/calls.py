"""`tests/bench calls`: rates and CPU time of a busy program, through each library and beside NATS and Redis.

Each caller waits for its answer before it calls again. Readers check what they get, and a subscriber must get each
message once. The CPU time is that of all processes: the callers' one, the subscribers' one, the servers and the
sidecars. jobs.py describes the workers, and trials.py measures.

Each system has three servers with three copies in memory, and confirms a write once two servers have it. Subscribers
are spread over the servers, and each has a connection of its own.

- The overlay has a sidecar for the callers, and one for each subscriber. Its limits are raised, also that of the
  idempotency keys. Each sidecar chooses its daemon at random.
- NATS has a stream of JetStream and a KV bucket. The callers share one connection to the leader. Subscribers have
  ordered consumers, which acknowledge nothing. It has no client for Python's threads.
- Redis has a primary and two replicas. A topic is a stream, and `WAIT 1` follows the writes. In Go and Node.js, calls
  that overlap share a pipeline and one `WAIT`. redis-py has no automatic pipelining, so each caller takes a connection
  from a pool, and sends its write and its `WAIT` together.

These differences remain:

- Only the overlay has TLS between its processes, checks tokens and permissions, and recognises a repeated write.
- NATS and Redis give all writes one order. Redis has no failover here.
- Our `get` reads the sidecar's copy. NATS answers from any of its servers (direct get), and Redis from its primary.
- The peers have no publisher that packs events, so that row repeats their `publish`.
- The peers' histories are emptied after each row, while the mesh evicts old messages during later rows.
- The libraries of an earlier commit use today's sidecars and daemons.
"""

import argparse
import contextlib
import itertools
import os
import signal
import statistics
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import servers
from jobs import LIBRARIES, Worker, in_turn, matching, print_cells, print_head
from trials import KINDS, RECORD_BYTES, SUBSCRIBERS, Contender, Sample, Trial, Work

MEASURED = ["go", "node", "asyncio", "threads"]
TITLES = {"overlay": "overlay", "nats": "NATS", "redis": "Redis"}
COPIES = 3
USUAL_BYTES = {"get": 100, "publish": 256, "publisher": 256, "set": 100, "replay": 256}
LABELS = {
    "get": "`get`",
    "publish": f"`publish` to {SUBSCRIBERS} subscribers",
    "publisher": f"a publisher to {SUBSCRIBERS} subscribers",
    "set": "`set`",
    "replay": "a replay",
}
MAIN = "32 callers"
# The rounds of the other tables are so much shorter.
SHORTER = 4


@dataclass(frozen=True)
class Row:
    # The title of its table.
    table: str
    label: str
    work: Work


@dataclass(frozen=True)
class Result:
    row: Row
    library: str
    # The rounds of each contender, by its title.
    samples: dict[str, list[Sample]]


def all_rows(sizes: list[int]) -> dict[str, Row]:
    calls = ["get", "publish", "publisher", "set"]
    rows = {f"{op}-32": Row(MAIN, LABELS[op], Work(op, USUAL_BYTES[op])) for op in calls}
    rows["replay"] = Row(MAIN, LABELS["replay"], Work("replay", USUAL_BYTES["replay"]))
    for op, callers in itertools.product(calls, [1, 8, 128]):
        label = f"{LABELS[op]}, {callers} {'caller' if callers == 1 else 'callers'}"
        rows[f"{op}-{callers}"] = Row("Other callers and topics", label, Work(op, USUAL_BYTES[op], callers))
    for op in ["publish", "publisher"]:
        work = Work(op, USUAL_BYTES[op], topics=32)
        rows[f"{op}-topics"] = Row("Other callers and topics", f"{LABELS[op]}, {work.topics} topics", work)
    for op, size in itertools.product(["get", "publish", "set"], sizes):
        rows[f"{op}-{size / 1000:g}kB"] = Row("Other sizes", f"{LABELS[op]}, {size / 1000:g} kB", Work(op, size))
    return rows


def measure(row: Row, contenders: list[Contender], feeder: Worker, options: argparse.Namespace) -> list[list[Sample]]:
    """Returns the rounds of each contender."""
    seconds = options.seconds if row.table == MAIN else options.seconds / SHORTER
    trials = []
    for contender in contenders:
        trial = Trial(row.work, contender, feeder, feeder.built, seconds)
        # Node.js optimises its code during the first few thousand calls.
        trial.warm_up(seconds if row.work.op in contender.warm else options.seconds)
        contender.warm.add(row.work.op)
        trials.append(trial)
    samples: dict[Trial, list[Sample]] = {trial: [] for trial in trials}
    for number in range(options.repeat):
        for trial in in_turn(trials, number):
            samples[trial].append(trial.measure())
    for contender in contenders:
        contender.servers.tidy()
    return list(samples.values())


def figure(number: float) -> str:
    """It has three significant digits."""
    rounded = float(f"{number:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:g}"


def median_of(samples: list[Sample], member: Callable[[Sample], float]) -> str:
    return figure(statistics.median(map(member, samples))) if samples else "\N{EN DASH}"


def cpu_ratio(theirs: list[Sample], ours: list[Sample]) -> str:
    if not theirs or not ours:
        return "\N{EN DASH}"
    ratios = [their.cpu / our.cpu for their, our in zip(theirs, ours, strict=True)]
    spread = f" ({min(ratios):.2f}\N{EN DASH}{max(ratios):.2f})" if len(ratios) > 1 else ""
    return f"{statistics.median(ratios):.2f}{spread}"


def cells(result: Result, titles: list[str]) -> dict[str, str]:
    """Returns each column's title and cell."""
    samples = {title: result.samples.get(title, []) for title in titles}
    found = {result.row.table: result.row.label, "library": LIBRARIES[result.library]}
    for title in titles:
        found[f"a second: {title}"] = median_of(samples[title], lambda sample: sample.rate)
    for title in titles:
        found[f"CPU µs: {title}"] = median_of(samples[title], lambda sample: sample.cpu * 1e6)
    if titles[0] == "overlay":
        for title in titles[1:]:
            found[f"CPU: {title} ÷ overlay"] = cpu_ratio(samples[title], samples["overlay"])
    return found


def print_tables(results: list[Result], titles: list[str]) -> None:
    for _, of_table in itertools.groupby(results, lambda result: result.row.table):
        lines = [cells(result, titles) for result in of_table]
        print()
        print_head(list(lines[0]))
        for line in lines:
            print_cells(line.values())


def print_processes(results: list[Result]) -> None:
    print()
    print_head(["CPU µs for each", "library", "system", *KINDS])
    for result in results:
        for title, samples in result.samples.items():
            medians = [statistics.median(sample.cpu_of[kind] for sample in samples) for kind in KINDS]
            figures = [f"{median * 1e6:,.1f}" for median in medians]
            print_cells([result.row.label, LIBRARIES[result.library], title, *figures])


def parse_options() -> tuple[argparse.Namespace, dict[str, Row]]:
    """Also returns the selected rows, by names such as go.get-32."""
    parser = argparse.ArgumentParser(
        prog="tests/bench calls",
        description=f"The libraries are {', '.join(MEASURED)}. Each has the rows {', '.join(all_rows([1000]))}.",
        epilog="The five main rows are '*-32' '*.replay'. They take about 5 minutes, and all rows about 12.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("rows", nargs="*", default=["*"], help="patterns such as go.get-32, 'node.*' or '*.set-1'")
    add("--only", default=",".join(TITLES), metavar="SYSTEM,...", help="the systems (default: %(default)s)")
    add("--repeat", type=int, default=3, metavar="N", help="rounds of each row (default: 3)")
    add("--seconds", type=float, default=1, help="the time of a main row's round. Others take a quarter (default: 1)")
    add("--sizes", default="1000,10000,100000", metavar="BYTES,...", help="the other sizes (default: %(default)s)")
    add("--processes", action="store_true", help="also print the CPU time of each kind of process")
    add("--commit", help="also measure the libraries of this commit")
    # tests/libraries/run asks which libraries it must build.
    add("--print-commit", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not set(options.only.split(",")) <= set(TITLES):
        parser.error(f"the systems are {', '.join(TITLES)}")
    if options.repeat < 1 or options.seconds <= 0:
        parser.error("--repeat and --seconds must be positive")
    sizes = options.sizes.split(",")
    if not all(size.isdecimal() and 2 * RECORD_BYTES <= int(size) <= 1_000_000 for size in sizes):
        parser.error(f"a size is a number of bytes from {2 * RECORD_BYTES} to 1000000")
    rows = all_rows([int(size) for size in sizes])
    named = {f"{library}.{name}": row for name, row in rows.items() for library in MEASURED}
    for pattern in options.rows:
        if not matching(named, [pattern]):
            parser.error(f"no row matches {pattern}: --help lists them")
    return options, {name: named[name] for name in matching(named, options.rows)}


def main() -> None:
    options, selected = parse_options()
    if options.print_commit:
        print(options.commit or "")
        return
    # The servers are then stopped as after Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    built = Path(os.environ["OVERLAY_INSTALLED"])
    # The title of each contender, with its system and the folder of its workers.
    entrants = {TITLES[system]: (system, built) for system in TITLES if system in options.only.split(",")}
    if options.commit:
        entrants[options.commit] = ("overlay", built / "earlier")
    starters: dict[str, Callable[[], contextlib.AbstractContextManager[servers.Servers]]] = {
        "overlay": lambda: servers.mesh(built, Path(__file__).with_name("calls.yaml")),
        "nats": lambda: servers.nats(built, COPIES),
        "redis": lambda: servers.redis(built, COPIES),
    }
    results = {}
    with contextlib.ExitStack() as stack:
        systems = {system for system, _ in entrants.values()}
        running = {system: stack.enter_context(start()) for system, start in starters.items() if system in systems}
        feeder = stack.enter_context(contextlib.closing(Worker("go", built)))
        for library in MEASURED:
            with contextlib.ExitStack() as workers:
                contenders = []
                for title, (system, folder) in entrants.items():
                    if (library, system) != ("threads", "nats") and matching(selected, [f"{library}.*"]):
                        caller = workers.enter_context(contextlib.closing(Worker(library, folder)))
                        subscribers = workers.enter_context(contextlib.closing(Worker(library, folder)))
                        client = "replicated-redis" if system == "redis" else system
                        contenders.append(Contender(title, client, running[system], caller, subscribers))
                for name in matching(selected, [f"{library}.*"] if contenders else []):
                    rounds = measure(selected[name], contenders, feeder, options)
                    samples = {contender.title: each for contender, each in zip(contenders, rounds, strict=True)}
                    results[name] = Result(selected[name], library, samples)
                    print(*cells(results[name], list(entrants)).values(), sep=" | ", file=sys.stderr)
    ordered = [results[name] for name in selected if name in results]
    print_tables(ordered, list(entrants))
    if options.processes:
        print_processes(ordered)


main()
