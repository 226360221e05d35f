"""Queries BIRD for the node's BGP sessions and advertised routes, for status and metrics."""

import asyncio
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.contracts.announcements import Peering
from cilia.contracts.bgp import ESTABLISHED, BgpPeer, BgpPeers, BgpRoute, BgpRoutes, ListBgpRoutes
from cilia.contracts.messages import Empty
from cilia.kernel.bird.config import Session, protocol_name
from cilia.kernel.bird.control import CommandRefused, SessionState, parse_bfd, parse_routes, parse_sessions, run_command
from cilia.kernel.reach.attempts import try_icmp
from cilia.kernel.reach.sockets import Host
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Unavailable

PAGE_ROUTES: Final = 2500
LIST_SECONDS: Final = 10.0
UNKNOWN: Final = "unknown"
"""State of a session while the speaker does not respond."""
REPLY_SECONDS: Final = 1.0
MAX_MISSES: Final = 3


class Monitor:
    """Queries the speaker.

    Attributes:
        sessions: Each peering -> its session, or why it has none.
    """

    def __init__(self, node: str, directory: Path) -> None:
        self.sessions: Mapping[Peering, Session | str] = {}
        self._node, self._directory = node, directory
        self._peers: tuple[BgpPeer, ...] = ()
        self._exports: list[tuple[str, tuple[int, ...]]] = []
        """For each of ``_peers``: its peer config, and the IP families in which it gets routes."""
        self._pings = RouterPings()

    async def read_peers(self, _: Empty | None = None) -> BgpPeers:
        """Return the sessions, and keep them for the status and the metrics."""
        states, bfd = dict[str, SessionState](), dict[str, str]()
        absent = SessionState("unconfigured", error="the BGP speaker (BIRD) has not loaded this session")
        try:
            if self.sessions:
                states = parse_sessions(await run_command(self._directory, "show protocols all"))
            if any(each.options.bfd for each in self.sessions):
                with suppress(CommandRefused):  # no session with BFD is configured
                    bfd = parse_bfd(await run_command(self._directory, "show bfd sessions"))
        except (Unavailable, CommandRefused) as error:
            absent = SessionState(UNKNOWN, error=str(error))
        self._peers = tuple(
            self._describe(peering, SessionState("unconfigured", error=session), bfd)
            if isinstance(session, str)
            else self._describe(session.peering, states.get(protocol_name(peering.instance, peering.name), absent), bfd)
            for peering, session in self.sessions.items()
        )
        self._exports = [
            (each.peer_config, states.get(protocol_name(each.instance, each.name), absent).families)
            for each in self.sessions
        ]
        return BgpPeers(self._peers)

    async def ping_routers(self) -> None:
        """Ping the directly connected peers of the established sessions that have no BFD."""
        established = {each.address for each in self._peers if each.state == ESTABLISHED and not each.bfd}
        direct = (each.peering for each in self.sessions.values() if isinstance(each, Session) and each.interface)
        await self._pings.run_round(
            {each.address: each.options.hold_seconds for each in direct if each.address in established}
        )

    def find_obstacles(self, peer_configs: Container[str], family: int) -> Iterator[str]:
        """For each peer of these configs, yield why it gets no routes, or an empty string."""
        for peer, (peer_config, families) in zip(self._peers, self._exports, strict=True):
            if peer_config in peer_configs:
                unused = f"the BGP session with {peer.name} carries no IPv{family} routes; enable them on the peer"
                yield _describe_outage(peer) or ("" if family in families else unused)

    async def read_routes(self, request: ListBgpRoutes) -> BgpRoutes:
        """Return one page of the routes that a peer gets.

        Raises:
            Unavailable: The speaker does not respond, or has no such session.
        """
        command = f"show route export {protocol_name(request.instance, request.peer)} all"
        try:
            output = await run_command(self._directory, command, LIST_SECONDS)
        except CommandRefused as error:
            raise Unavailable(f"the BGP session with {request.peer!r}", str(error)) from error
        found = await asyncio.to_thread(
            lambda: sorted(each for each in parse_routes(output) if each[0] > request.after)
        )
        routes = tuple(BgpRoute(self._node, request.peer, *each) for each in found[:PAGE_ROUTES])
        return BgpRoutes(routes, has_more=len(found) > PAGE_ROUTES)

    def warnings(self) -> Iterator[str]:
        """Yield a sentence for each session that is not fully up."""
        for each in self._peers:
            if outage := _describe_outage(each):
                yield outage
            elif each.bfd not in ("", "up"):
                yield f"BFD with {each.name} is {each.bfd}; check that the peer has BFD turned on"

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the gauges of the sessions."""
        metrics.gauges(
            "cilia_bgp_session_up",
            "1 while a BGP session is established",
            lambda: [(_metric_labels(each), int(each.state == ESTABLISHED)) for each in self._peers],
        )
        metrics.gauges(
            "cilia_bgp_routes_advertised",
            "routes advertised to a BGP peer",
            lambda: [(_metric_labels(each), each.advertised) for each in self._peers],
        )
        metrics.gauges(
            "cilia_bgp_bfd_up",
            "1 while the BFD session with a BGP peer is up",
            lambda: [(_metric_labels(each), int(each.bfd == "up")) for each in self._peers if each.bfd],
        )

    def _describe(self, peering: Peering, state: SessionState, bfd: Mapping[str, str]) -> BgpPeer:
        return BgpPeer(
            self._node,
            peering.instance,
            peering.name,
            peering.address,
            peering.local_asn,
            peering.peer_asn,
            state.state,
            since_ns=state.since_seconds * 10**9,
            advertised=state.exported,
            bfd=bfd.get(peering.address, "down") if peering.options.bfd else "",
            error=self._pings.describe(peering.address) if state.state == ESTABLISHED else state.error,
        )


def _describe_outage(peer: BgpPeer) -> str:
    if peer.state == ESTABLISHED:
        return peer.error and f"the BGP session with {peer.name} has not timed out yet, but {peer.error}"
    return f"the BGP session with {peer.name} is not established: {peer.error or f'it is {peer.state}'}"


def _metric_labels(peer: BgpPeer) -> dict[str, str]:
    return {"bgp_instance": peer.instance, "peer": peer.name}


class RouterPings:
    """Counts a router's missed pings, but only after a reply, because routers may filter ICMP."""

    def __init__(self) -> None:
        self._replies: dict[str, tuple[float, int]] = {}
        """Address -> time of the latest reply, and the pings missed since."""

    async def run_round(self, hold_seconds: Mapping[str, int]) -> None:
        """Ping each address once. The values are the hold times of the established sessions."""
        results = await asyncio.gather(*map(_ping, hold_seconds))
        now, previous, self._replies = asyncio.get_running_loop().time(), self._replies, {}
        for (address, hold), has_replied in zip(hold_seconds.items(), results, strict=True):
            if has_replied:
                self._replies[address] = now, 0
            elif address in previous:
                replied_at, misses = previous[address]
                if now - replied_at < hold:  # after that, the session proves that the router lives
                    self._replies[address] = replied_at, misses + 1

    def describe(self, address: str) -> str:
        """Return the problem of a router, or an empty string."""
        _, misses = self._replies.get(address, (0, 0))
        return f"{address} has stopped answering pings" if misses >= MAX_MISSES else ""


async def _ping(address: str) -> bool:
    with suppress(OSError):
        return (await try_icmp(Host(), address, seconds=REPLY_SECONDS)).reached
    return False
