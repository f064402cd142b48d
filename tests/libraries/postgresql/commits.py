"""`tests/bench commits`: what the triggers cost PostgreSQL's writers, and the time from a commit to the last replica.

tests/RESULTS.md has the method. OVERLAY_BENCH_ROUNDS shortens a trial run.
"""

import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE

import psycopg
from conftest import World
from mesh import until
from servers import BIN, EXAMPLE, Postgres

ROUNDS = int(os.environ.get("OVERLAY_BENCH_ROUNDS", 5))
WRITERS = 32
WRITING_SECONDS = 6
REPLICAS = 8
COMMITS = 60 * ROUNDS
# The relay waits 20 ms after each read. These pauses spread the commits evenly over that interval.
PAUSES = [0.1 + 0.02 * number / COMMITS for number in range(COMMITS)]
REPLICA = """
import time
from rustyonions_overlay import Client
cache = Client().cache("prices", lambda key: print(time.monotonic(), flush=True), require_relay=True)
cache.wait_until_current()
while cache.current:
    cache.get("tea")
    time.sleep(0.001)
"""
NARROW = "SELECT id, 0 AS n FROM generate_series(1, {}) AS id"
DOCUMENT = "SELECT 1 AS id, 0 AS n, string_agg(md5(i::text), '') AS body FROM generate_series(1, 32768) AS i"
# The rows of a table, and how often a round updates all of them.
UPDATES = {
    "1 row": (NARROW.format(1), 200),
    "a counter beside 1 MiB of text": (DOCUMENT, 200),
    "5,000 rows": (NARROW.format(5000), 2),
    "30,000 rows": (NARROW.format(30000), 2),
}


def start_database(world, mesh, *settings):
    """Returns a server with a running relay."""
    postgres = Postgres(world, *settings)
    postgres.psql(
        f"{(EXAMPLE / 'trigger.sql').read_text()}; CREATE TABLE products AS SELECT 'tea' AS name, 0 AS price;"
        "CALL overlay_add_triggers('prices', 'products', 'name')"
    )
    relay = world.process(
        ["env", f"DATABASE_URL={postgres.url}", sys.executable, EXAMPLE / "relay.py"], world.sidecar(mesh)
    )
    until(lambda: "INFO vouching" in relay.log())
    return postgres


def compare(postgres, rows, measure):
    """Measures two equal tables in turn, of which one has the trigger. Returns the cells of a row of the results."""
    for table in ["plain", "covered"]:
        postgres.psql(f"CREATE TABLE {table} AS {rows}; ALTER TABLE {table} ADD PRIMARY KEY (id)")
    postgres.psql("CALL overlay_add_triggers('covered', 'covered', 'id')")
    began = postgres.psql("SELECT pg_current_xact_id()")
    results = {"plain": [], "covered": []}
    for number in range(ROUNDS):
        for table in sorted(results, reverse=number % 2):
            postgres.psql(f"VACUUM {table}")
            results[table].append(measure(table))
    recorded = f"SELECT FROM overlay_relay.outbox WHERE xid > '{began}' AND keys[1] IS NOT NULL"
    assert postgres.psql(f"SELECT EXISTS ({recorded})") == "t", "the trigger has recorded no key"
    postgres.psql("CALL overlay_remove_triggers('covered', 'covered'); DROP TABLE plain, covered")
    ratios = [covered / plain for plain, covered in zip(*results.values(), strict=True)]
    medians = [f"{statistics.median(each):,.0f}" for each in results.values()]
    return f"{' | '.join(medians)} | {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def measure_commit_rates(world, mesh):
    postgres = start_database(world, mesh, "fsync=on", "commit_delay=10000", "commit_siblings=0")
    print(f"PostgreSQL {postgres.psql('SHOW server_version')}\n")

    def commits_per_second(table):
        script = f"\\set id random(1, 20000)\nUPDATE {table} SET n = n + 1 WHERE id = :id;\n"
        options = f"--no-vacuum --protocol=prepared --client={WRITERS} --time={WRITING_SECONDS} --progress=1 --file=-"
        command = [BIN / "pgbench", *options.split(), postgres.url]
        done = subprocess.run(command, input=script, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        # In the first second, the new sessions fill their caches.
        return statistics.mean(float(rate) for rate in re.findall(r"([\d.]+) tps", done.stderr)[1:])

    print("| writers | commits/s without the trigger | with it | ratio |\n| --- | --- | --- | --- |")
    print(f"| {WRITERS} | {compare(postgres, NARROW.format(20000), commits_per_second)} |\n")


def measure_cpu_times(world, mesh):
    postgres = start_database(world, mesh)
    connection = world.stack.enter_context(psycopg.connect(postgres.url, autocommit=True, prepare_threshold=0))
    schedstat = Path(f"/proc/{connection.info.backend_pid}/schedstat")
    print("| update of | CPU µs without the trigger | with it | ratio |\n| --- | --- | --- | --- |")
    for label, (rows, repeats) in UPDATES.items():

        def microseconds(table, repeats=repeats):
            before = int(schedstat.read_text().split()[0])
            for _ in range(repeats):
                connection.execute(f"UPDATE {table} SET n = n + 1")
            return (int(schedstat.read_text().split()[0]) - before) / repeats / 1000

        print(f"| {label} | {compare(postgres, rows, microseconds)} |")
    print()


def measure_delays(world, mesh):
    postgres = start_database(world, mesh)
    sidecars = [world.sidecar(mesh, number % 3) for number in range(REPLICAS)]
    replicas = [world.process([sys.executable, "-c", REPLICA], each, stdout=PIPE) for each in sidecars]

    def next_loads():
        lines = [replica.stdout.readline() for replica in replicas]
        assert all(lines), "a replica was not current: is the machine busy?"
        return [float(line) for line in lines]

    next_loads()
    times = []
    with psycopg.connect(postgres.url, autocommit=True) as connection:
        for pause in PAUSES:
            time.sleep(pause)
            began = time.monotonic()
            connection.execute("UPDATE products SET price = price + 1")
            loads = next_loads()
            assert min(loads) > began, "a replica has loaded without a commit"
            times.append(1000 * (max(loads) - began))
    percentiles = statistics.quantiles(times, n=100, method="inclusive")
    print("| replicas | commits | median ms | 99th percentile ms | longest ms |\n| --- | --- | --- | --- | --- |")
    print(f"| {REPLICAS} | {COMMITS} | {percentiles[49]:.1f} | {percentiles[98]:.1f} | {max(times):.1f} |")


for measure in [measure_commit_rates, measure_cpu_times, measure_delays]:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        world = World(Path(folder), stack)
        measure(world, world.mesh(replicas=3, readiness={"minPeers": 1}))
