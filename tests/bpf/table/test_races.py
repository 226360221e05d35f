"""Tests concurrent access by several CPUs and the agent to a few keys of a small
conntrack table.
"""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random

from cilia.abi.structs import CtEntry
from cilia.kernel.datapath.errors import MapFull
from cilia.kernel.datapath.raw_map import RawMap
from tests.bpf.table.rig import BLANK, Flows, flows

LASTING, KEYS = 4, 48
"""Keys as in bpf/tests/table.c."""
ROUNDS, OPERATIONS = 40, 50_000
PROCESSORS = sorted(os.sched_getaffinity(0))[:4]


def churn(table: Flows, processor: int) -> None:
    os.sched_setaffinity(0, {processor})
    table.objects.program("churn").test_run(bytes(64), repeat=OPERATIONS)


def write(table: Flows, number: int) -> None:
    with suppress(MapFull):
        table.agent.update_bytes(table.key(number), BLANK._replace(stamp=number, service=number).pack())


def meddle(table: Flows, random: Random) -> None:
    """Do as an agent does that sweeps and migrates."""
    write(table, random.randint(1, KEYS))
    table.agent.delete_bytes(table.key(random.randint(LASTING + 1, KEYS)))
    for key, value in table.agent.pairs():
        entry = CtEntry.unpack(value)
        assert table.key(entry.stamp) == table.key(entry.service) == key


def test_concurrent_access_never_duplicates_loses_or_corrupts_conntrack_entries(file: Path) -> None:
    random = Random(1)
    with flows(file, 512) as table, ThreadPoolExecutor(len(PROCESSORS)) as threads:
        for number in range(1, LASTING + 1):
            write(table, number)
        for _ in range(ROUNDS):
            running = [threads.submit(churn, table, processor) for processor in PROCESSORS]
            while not all(each.done() for each in running):
                meddle(table, random)
            for each in running:
                each.result()
            table.held()
            table.check_slots()
        with RawMap(table.objects.map_fd("faults"), "faults") as faults:
            missed, torn = (int.from_bytes(value, sys.byteorder) for _, value in faults.pairs())
    assert (missed, torn) == (0, 0)
