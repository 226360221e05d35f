"""Measures the CPU time and the memory of both idle installations, during the same period."""

import json
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from bench.idle.usage import Meter
from bench.report import Figure, summarize
from bench.versus.rows import Comparison, row
from bench.versus.side import Side

IDLE_SECONDS: Final = 120
"""The period of Go's forced garbage collection, and of Cilium's regeneration of endpoints."""
SETTLE_SECONDS: Final = 15


def measure_idle(comparison: Comparison) -> Iterator[Figure]:
    """Yield the totals of CPU, resident memory and BPF maps, and the share of each role."""
    sides, share = [scene.side for scene in comparison.scenes], 0.2 if comparison.is_quick else 1
    print(f"idle: waiting {(SETTLE_SECONDS + IDLE_SECONDS) * share:g} s", file=sys.stderr, flush=True)
    time.sleep(SETTLE_SECONDS * share)
    meters = {side.name: Meter(side.find_processes()) for side in sides}
    time.sleep(IDLE_SECONDS * share)
    usage = {side: meter.read() for side, meter in meters.items()}
    cpu = {side: {role: each.cpu_percent for role, each in roles.items()} for side, roles in usage.items()}
    rss = {side: {role: each.rss_megabytes for role, each in roles.items()} for side, roles in usage.items()}
    for name, unit, values in (("idle.cpu", "percent", cpu), ("idle.rss", "mb", rss)):
        yield from row(name, unit, {side: [sum(roles.values())] for side, roles in values.items()})
        for side, roles in values.items():
            yield from (summarize(f"versus.{name}.{side}.{role}.{unit}", unit, [each]) for role, each in roles.items())
    yield from row(
        "idle.maps", "mb", {side.name: [sum(each["bytes_memlock"] for each in find_maps(side)) / 1e6] for side in sides}
    )


def find_maps(side: Side) -> list[dict[str, Any]]:
    """Return bpftool's records of the maps that a side has pinned, opened, or bound to programs."""
    ids: set[int] = set()
    for directory in side.pin_directories():
        for pin in filter(Path.is_file, directory.rglob("*")):
            with suppress(subprocess.CalledProcessError):  # a link or a program
                ids.add(_bpftool("map", "show", "pinned", str(pin))["id"])
    for pid in side.find_processes():
        for descriptor in Path(f"/proc/{pid}/fdinfo").iterdir():
            with suppress(FileNotFoundError):
                ids.update(map(int, re.findall(r"^map_id:\s+(\d+)", descriptor.read_text(), re.MULTILINE)))
    for program in _bpftool("prog", "show"):
        if ids.intersection(program.get("map_ids", ())):
            ids.update(program["map_ids"])
    maps = _bpftool("map", "show")
    for outer in maps:
        if outer["id"] in ids and str(outer["type"]).endswith("_of_maps"):
            ids.update(_inner_ids(outer["id"]))
    return [each for each in maps if each["id"] in ids]


def _inner_ids(outer: int) -> Iterator[int]:
    for entry in _bpftool("map", "dump", "id", str(outer)):
        match entry:  # the form depends on bpftool's version; an empty slot has neither
            case {"inner_map_id": int(inner)}:
                yield inner
            case {"value": list(octets)}:
                yield int.from_bytes(bytes(int(each, 16) for each in octets), sys.byteorder)


def _bpftool(*arguments: str) -> Any:
    return json.loads(subprocess.run(("bpftool", "-j", *arguments), capture_output=True, check=True).stdout)
