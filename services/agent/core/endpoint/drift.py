"""Detects and repairs external changes to endpoints: modified entries in the BPF map
cilia_endpoints, and deleted pod links.
"""

from collections.abc import Awaitable, Callable, Iterable
from socket import if_nameindex
from typing import Any, Protocol

from cilia.abi.structs import Endpoint as EndpointValue
from cilia.contracts.ids import EndpointId
from services.agent.base.address import ip_text
from services.agent.base.datapath.drift.loop import differences, read_between_writes
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.core.endpoint.maps import with_learnt_mac
from services.agent.core.endpoint.store import Endpoints, Pod


class EndpointTable(Protocol):
    """Kernel table of pods, such as :class:`~services.agent.core.endpoint.maps.EndpointMap`."""

    @property
    def entries(self) -> dict[int, EndpointValue]:
        """Entries as written."""
        ...

    @property
    def writes(self) -> int:
        """Counter of the agent's own writes."""
        ...

    def read(self) -> dict[int, EndpointValue]:
        """Return the entries in the kernel."""
        ...

    def put(self, address: int, value: EndpointValue, /) -> None:
        """Write an entry."""
        ...

    def remove(self, address: int, /) -> None:
        """Remove an entry."""
        ...

    def renew(self, address: int, /) -> None:
        """Make the data plane re-evaluate the flows of an address."""
        ...


class EndpointDrift:
    """Checks cilia_endpoints for drift, and repairs it.

    Args:
        in_thread: Runs a function in a worker thread.
    """

    def __init__(self, table: EndpointTable, in_thread: Callable[..., Awaitable[Any]]) -> None:
        self._table = table
        self._in_thread = in_thread

    async def check_drift(self) -> list[Drift]:
        """Check and repair the map once, and return the differences."""
        table = self._table
        found = await read_between_writes(lambda: self._in_thread(table.read), lambda: table.writes)
        wrong = {} if found is None else differences(found, _expected_entries(table.entries, found))
        for address, (_, written) in wrong.items():
            if written is None:
                table.remove(address)
            else:
                table.put(address, written)
            table.renew(address)
        described = (
            f"{ip_text(address)} was {present or 'missing'}, not {written or 'missing'}"
            for address, (present, written) in wrong.items()
        )
        return [Drift("endpoints", tuple(described))]


class LinkDrift:
    """Finds pods whose link was deleted, either alone or with their network namespace.

    Args:
        recover: Recreates a pod's link or removes the pod. Returns True if the link was missing.
        in_thread: Runs a function in a worker thread, because listing links can block on RTNL.
        devices: Returns the devices of the node, as (index, name).
    """

    def __init__(
        self,
        endpoints: Endpoints,
        recover: Callable[[EndpointId], Awaitable[bool]],
        in_thread: Callable[..., Awaitable[Any]],
        devices: Callable[[], Iterable[tuple[int, str]]] = if_nameindex,
    ) -> None:
        self._endpoints = endpoints
        self._recover = recover
        self._in_thread = in_thread
        self._devices = devices

    async def check_drift(self) -> list[Drift]:
        """Compare once; return which links were missing."""
        present = set(await self._in_thread(self._devices))
        missing = [
            pod for pod in self._endpoints if is_linked(pod) and (pod.ifindex, pod.host_interface) not in present
        ]
        reported = [
            f"{pod.full_name} had lost its device {pod.host_interface}"
            for pod in missing
            if await self._recover(pod.id)
        ]
        return [Drift("links", tuple(reported))]


def _expected_entries(written: dict[int, EndpointValue], found: dict[int, EndpointValue]) -> dict[int, EndpointValue]:
    return {address: with_learnt_mac(value, found.get(address)) for address, value in written.items()}


def is_linked(pod: Pod) -> bool:
    """Return True if a pod should have a link."""
    return bool(pod.ifindex) and not pod.disconnecting
