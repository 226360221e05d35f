"""Lets a replica keep a table from agents (:mod:`cilia.store.replica.barrier`)."""

from typing import Protocol

from nats.aio.msg import Msg

from cilia.contracts.recovery import Checkpoint


class Gate(Protocol):
    """Decides which snapshot requests a replica serves."""

    async def verify(self, request: Msg) -> None:
        """Raise Unavailable if the subscriber has seen state that etcd has lost."""

    def withholds(self, request: Msg) -> bool:
        """Return True if a request must wait for :meth:`wait_for`."""

    async def wait_for(self) -> None:
        """Wait until no request is withheld."""

    def checkpoint(self) -> Checkpoint:
        """Return the checkpoint for a beacon."""
