"""Random histories of a remote cluster, compared with a model that evaluates all rows again.

Remote rows are added, removed and sometimes forged. The remote etcd is partitioned, compacted,
restored and replaced. Meanwhile the local leader changes and local nodes claim addresses.
"""

import asyncio
from copy import copy
from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st

from services.mesh.imports.rows import Candidate, read_row
from tests.fakes.clock import in_fake_time
from tests.unit.mesh.imports.exports import BOUNDS, SMALL, backend, endpoint, gone, identity, node
from tests.unit.mesh.imports.rig import KEYS, Export, Home, open_home

TWO = (1, 2)
NODES = {node(n, ipv6=ipv6): n for n in TWO for ipv6 in ("", f"fd99::{n}")}
WITHOUT_BLOCKS = {node(n, pod_cidrs=()): n for n in TWO}
IDENTITIES = {identity(n, f"k8s:app={app};"): n for n in (0, 1) for app in ("web", "db")}
ENDPOINTS = {endpoint(number, on, of): (on, of) for number in (5, 6) for on in TWO for of in (0, 1)}
BACKENDS = {backend(): 0, backend(weight=1): 0, **{backend(f"192.168.2.{n}"): n for n in TWO}}
FORGED = (node(ipv4="10.1.0.1"), identity(0, "reserved:host=;"), endpoint(ipv4="10.2.2.5"), (backend()[0], b"{"))
ROWS = st.sampled_from([*NODES, *WITHOUT_BLOCKS, *IDENTITIES, *ENDPOINTS, *BACKENDS, *FORGED])
FAULTS = ("cut", "mend", "compact", "back up", "restore", "replace", "elect", "wait", "take", "settle")
ACTS = st.lists(st.lists(ROWS | ROWS.map(gone), min_size=1, max_size=4) | st.sampled_from(FAULTS), max_size=25)


def admitted(truth: dict[str, bytes], is_taken: bool) -> dict[str, bytes]:
    """Return what must be stored; ``is_taken``: a node of ours has the address of the second."""
    rows = set(truth.items())
    nodes = {n for row, n in (NODES | WITHOUT_BLOCKS).items() if row in rows and not (is_taken and n == 2)}
    with_blocks = nodes & {n for row, n in NODES.items() if row in rows}
    identities = {n for row, n in IDENTITIES.items() if row in rows}
    valid = [
        *(row for row, n in (NODES | WITHOUT_BLOCKS).items() if n in nodes),
        *IDENTITIES,
        *(row for row, (on, of) in ENDPOINTS.items() if on in with_blocks and of in identities),
        *(row for row, n in BACKENDS.items() if not n or n in nodes),
    ]
    found = {row[0]: read_row(BOUNDS, *row) for row in valid if row in rows}
    return {key: row.value for key, row in found.items() if isinstance(row, Candidate)}


class World:
    """Cluster b with an honest exporter, whatever it exports, and what may vanish at home."""

    def __init__(self, home: Home, export: Export) -> None:
        self.home, self.export, self.remote = home, export, home.remotes["b"]
        self.truth, self.is_taken = dict(SMALL), False
        self.backup = self._back_up()
        self.lasting = set(self.truth)
        """Rows that have been valid all the time since everything was settled."""
        self.has_been_taken = False

    def _back_up(self) -> dict[str, Any]:
        return {**self.remote.back_up(), "_compacted": vars(self.remote)["_compacted"]}

    async def act(self, act: str | list[tuple[str, bytes | None]]) -> None:
        match act:
            case "cut" | "mend":
                self.remote.is_cut = act == "cut"
            case "compact":
                self.remote.forget_history()
            case "back up":
                self.backup = self._back_up()
            case "restore":
                await self._start_from(self.backup)
            case "replace":
                await self._start_from({**type(self.remote)().back_up(), "_compacted": 0})
            case "elect":
                await self.home.resign()
                self.home.lead()
            case "wait":
                await asyncio.sleep(1.5)
            case "take":
                self.is_taken, self.has_been_taken = not self.is_taken, True
                ours = node(2, pod_cidrs=(), ipv4="192.168.2.2" if self.is_taken else "192.168.1.1")
                await self.home.etcd.put(KEYS.nodes + "n2", ours[1])
            case "settle":
                await self.settle()
            case list(rows):
                await self.export.write(*dict(rows).items())
                self.truth = {key: value for key, value in (self.truth | dict(rows)).items() if value is not None}
        self.lasting &= admitted(self.truth, self.has_been_taken).keys()

    async def _start_from(self, data: dict[str, Any]) -> None:
        """Start b's etcd on other data; its exporter takes its time to make the export whole."""
        self.home.pulsing.clear()
        self.remote.restore({name: copy(value) for name, value in data.items()})
        self.export, root = Export(self.remote), self.export.keys.root
        await asyncio.sleep(1)
        await self.export.claim()
        for key in sorted({each.removeprefix(root) for each in self.remote.keys(root)} | self.truth.keys()):
            if "/" in key:
                await self.export.write((key, self.truth.get(key)))
                await asyncio.sleep(0.1)
        self.home.pulsing.add(self.export)

    async def settle(self) -> None:
        """Mend the link, and see that exactly the model's rows are stored."""
        self.remote.is_cut = False
        await self.home.until(lambda: self.home.rows() == admitted(self.truth, self.is_taken))
        await asyncio.sleep(12)
        assert self.home.rows() == admitted(self.truth, self.is_taken)
        assert not {key.replace("/b/", "/", 1) for key in self.home.vanished} & self.lasting
        self.home.vanished.clear()
        self.lasting, self.has_been_taken = set(self.home.rows()), self.is_taken


@settings(max_examples=30, deadline=None)
@given(ACTS)
@example([[endpoint(6)], "settle", "restore"])
@example([[node(2)], "settle", "cut", [gone(node(2))], "replace", "wait", "wait", "wait", "wait", "wait"])
def test_state_imported_from_remote_cluster_matches_reference_model(acts: list[Any]) -> None:
    @in_fake_time
    async def play() -> None:
        async with open_home() as home:
            world = World(home, await home.join(*SMALL))
            for act in acts:
                await world.act(act)
            await world.settle()

    play()
