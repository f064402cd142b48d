"""Runs the model in a folder, and each one that replaces it. The folder may as well be a ConfigMap volume."""

import json
import signal
import sys
import time
from pathlib import Path

SAMPLE = "fast delivery but the box was broken"


def run(model: Path) -> str:
    """Stands for your inference code. This model has a weight for each word, and any other is only measured."""
    if (model / "weights.json").exists():
        weights: dict[str, float] = json.loads((model / "weights.json").read_bytes())
        return f"{SAMPLE!r} scores {sum(weights.get(word, 0) for word in SAMPLE.split())}"
    sizes = [file.stat().st_size for file in model.rglob("*") if file.is_file()]
    return f"a model of {len(sizes)} files and {sum(sizes):,} bytes"


if len(sys.argv) != 2:
    sys.exit("usage: replica.py FOLDER")
for ending in (signal.SIGTERM, signal.SIGINT):
    signal.signal(ending, lambda *_: sys.exit(0))
running = None
while True:
    # All files below the resolved link are of one version, even if the next one arrives while they are read.
    version = Path(sys.argv[1], "..data").resolve()
    if version != running and version.is_dir():
        running = version
        try:
            print(f"running: {run(version)}", flush=True)
        except (OSError, ValueError) as error:
            print(f"keeping the current model: {error}", file=sys.stderr, flush=True)
    time.sleep(0.2)
