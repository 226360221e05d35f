"""Checks that a replica can reach etcd and the bus, which it needs in order to be the leader."""

from dataclasses import dataclass
from typing import Final

from cilia.owner.mirror import Mirror
from cilia.pauses import Pauses

SILENCE_SECONDS: Final = 1.5
"""Silence after which another replica may do better; both are asked each half second."""


@dataclass(frozen=True, slots=True)
class Vitals:
    """Signs of one replica. ``run`` goes to the supervisor."""

    mirror: Mirror
    bus: Pauses

    def ailment(self) -> str:
        """Return why the replica can't do its work, or an empty text."""
        etcd, bus = self.mirror.silence, self.bus.silence
        if self.bus.refused:
            return f"the bus denied its subscription to {', '.join(sorted(self.bus.refused))}"
        if etcd > SILENCE_SECONDS:
            return "etcd has not responded yet" if etcd == float("inf") else f"etcd has been silent for {etcd:.1f} s"
        return f"the bus has not answered for {bus:.1f} s" if bus > SILENCE_SECONDS else ""

    async def run(self) -> None:
        """Ask the bus now and then, until cancelled; the mirror asks etcd."""
        await self.bus.run()
