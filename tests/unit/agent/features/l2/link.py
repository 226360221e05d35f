"""Simulates a link for L2 announcement elections, with one step of delay and a neighbour cache."""

from collections.abc import Iterable

from services.agent.base.address import parse_packed
from services.agent.features.l2.adverts import Advert
from services.agent.features.l2.election import Election
from services.agent.features.l2.rank import Candidate, candidate_id

STEP_SECONDS = 0.02


def addresses(count: int) -> list[bytes]:
    return [parse_packed(f"2001:db8::{number:x}") for number in range(count)]


class Link:
    def __init__(self, nodes: Iterable[str], wanted: Iterable[bytes]) -> None:
        self.now = 0.0
        self.wanted = {name: set(wanted) for name in nodes}
        self.nodes: dict[str, Election] = {}
        self.deaf: set[str] = set()
        self.mute: set[str] = set()
        self.under_way: list[Advert] = []
        self.cache: dict[bytes, str] = {}
        self.gains: list[str] = []
        self.frames = 0
        for name in self.wanted:
            self.start(name)

    def start(self, name: str, sticky=()) -> None:
        self.nodes[name] = Election(Candidate(candidate_id(name)), self.wanted[name], self.now, sticky)

    def toggle(self, name: str, address: bytes) -> None:
        self.wanted[name] ^= {address}
        if name in self.nodes:
            self.nodes[name].mark_changed([address])

    def run(self, seconds: float) -> None:
        """Let time pass; ``gains`` and ``frames`` are of this time."""
        self.gains, self.frames = [], 0
        for _ in range(round(seconds / STEP_SECONDS)):
            self.now += STEP_SECONDS
            arrived, self.under_way = self.under_way, []
            for name in self.nodes:
                self._step(name, [] if name in self.deaf else arrived)
            self.frames += len(self.under_way)

    def holders(self) -> dict[bytes, str]:
        """Return the holder of each address, which is the only one and known to the neighbour."""
        held = [(address, name) for name, node in self.nodes.items() if name not in self.mute for address in node.held]
        assert set(held) <= self.cache.items()
        return dict(held)

    def _step(self, name: str, arrived: list[Advert]) -> None:
        node = self.nodes[name]
        for advert in arrived:
            node.receive_advert(advert, self.now)
        if arrived or node.next_step_time() <= self.now:
            step = node.step(self.now)
            self.gains += [name] * len(step.gained)
            if name not in self.mute:
                self.under_way += step.adverts
                self.cache |= dict.fromkeys(step.announced, name)
