"""Makes the node an egress gateway while a policy selects it."""

import asyncio
import logging
import socket
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from ipaddress import ip_address, ip_network
from itertools import islice
from typing import Final

from cilia.abi.structs import EgressExit, EgressNatGroup
from cilia.contracts.egress import EgressPolicy, GatewayGroup, ServedGroup
from cilia.kernel.datapath.errors import DatapathError
from cilia.runtime.concurrency.notify import Signal, Wakeup, wait_readable
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import ip_text, unpack_ip
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.devices import VXLAN
from services.agent.base.datapath.netlink.xfrm import read_outbound_selectors
from services.agent.base.subsystem import Subsystem
from services.agent.core.conntrack.gc import ConntrackGc
from services.agent.core.nat.health import UNROUTED
from services.agent.features.egress.gateway.desired import GroupPlan, is_ready, plan_group, respect_ipsec, withhold
from services.agent.features.egress.gateway.host import read_host
from services.agent.features.egress.gateway.maps import GatewayMaps
from services.agent.features.egress.gateway.peers import TICK_SECONDS, PeerSockets, PeerSync
from services.agent.features.egress.policies import EgressPolicies, EgressReport
from services.agent.features.egress.source.wire import Wire

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 5.0
"""Interval at which a gateway reads routes and IPsec policies, repairs its maps, and retries."""
MAX_SWEEP_SECONDS: Final = 600.0
"""Sweeps must renew the reservations in cilia_nat, which last for an hour."""
CROWDED: Final = 0.5
SWEEP_CPU_SHARE: Final = 0.1
MAX_SAMPLES: Final = 8


class GroupReconciler:
    """The groups of a node that has the gateway's maps.

    Attributes:
        filling: Groups that wait only for the mappings of their peers.
    """

    def __init__(
        self, maps: GatewayMaps, send: Callable[[str, int, bytes], None], on_settled: Callable[[], None]
    ) -> None:
        self.maps = maps
        self.sync = PeerSync(maps, send, on_settled)
        self._entries: Mapping[int, EgressNatGroup] = dict(maps.served.items())
        self._plans: Mapping[int, GroupPlan] = {}
        self.filling: frozenset[int] = frozenset()

    @property
    def ready(self) -> frozenset[int]:
        """The groups whose probes the kernel answers. They stay ready across an agent's restart."""
        return frozenset(number for number, entry in self._entries.items() if is_ready(entry))

    def apply(self, plans: Mapping[int, GroupPlan]) -> None:
        """Serve exactly these groups. Raises DatapathError."""
        shared = defaultdict[str, list[int]](list)
        for number, plan in plans.items():
            for peer in plan.peers:
                shared[peer].append(number)
        self.sync.set_peers(shared)
        starting = {number for number, plan in plans.items() if is_ready(plan.entry)} - self.ready
        for peer in {peer for number in starting - self.filling for peer in plans[number].peers}:
            self.sync.restart(peer)
        self.filling = frozenset(
            number for number in starting if any(self.sync.is_awaited(peer, number) for peer in plans[number].peers)
        )
        entries = {
            number: withhold(plan.entry) if number in self.filling else plan.entry for number, plan in plans.items()
        }
        covered = (each for plan in plans.values() for each in plan.covered)
        self.maps.set_groups(entries, {number for number, plan in plans.items() if plan.is_floating}, covered)
        self._entries, self._plans = entries, plans

    def describe(self) -> dict[int, ServedGroup]:
        """Return the state of each group."""
        shortages = self.maps.read_shortages()
        return {
            number: ServedGroup(
                tuple(ip_text(unpack_ip(each.address)) for each in (plan.entry.ipv4, plan.entry.ipv6) if each.is_ready),
                plan.problem,
                shortages.get(number, ()),
            )
            for number, plan in self._plans.items()
        }


class EgressGateway(Subsystem):
    """The gateway groups that list this node.

    Args:
        wait_for_nodes: Returns once the agent has received the cluster's nodes.

    Attributes:
        ready: Emitted with the groups whose probes the kernel answers, once they are known and
            after each change.
    """

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        policies: EgressPolicies,
        conntrack: ConntrackGc,
        wait_for_nodes: Callable[[], Awaitable[object]],
    ) -> None:
        self.ready, self._wait_for_nodes = Signal[frozenset[int]](), wait_for_nodes
        self._config, self._kernel, self._policies, self._conntrack = config, kernel, policies, conntrack
        self._sockets = self.own(PeerSockets(config.vxlan_port))
        self._groups: GroupReconciler | None = None
        self._routes = RouteCheck()
        self._emitted: frozenset[int] | None = None
        self._wakeup, self._has_peers, self._has_maps = Wakeup(), Wakeup(), Wakeup()
        self._is_pending, self._error = True, ""
        policies.changed.subscribe(self._record_change)
        policies.reporting.subscribe(self._report)
        kernel.host.updated.subscribe(self._wakeup.set)
        kernel.host.ipsec_changed.subscribe(self._wakeup.set)

    @property
    def maps(self) -> GatewayMaps | None:
        """The maps, while the node is a gateway."""
        return self._groups.maps if self._groups else None

    def loops(self) -> dict[str, Loop]:
        """Return the loops, all of which sleep on a node that is no gateway."""
        return {
            "egress gateway": self._run,
            "egress sweep": self._sweep_periodically,
            "egress peer requests": self._ask_peers,
            "egress peer messages": self._listen,
        }

    def errors(self) -> Iterable[str]:
        """Return why the kernel does not have the current groups."""
        return (self._error,)

    def close(self) -> None:
        """Close the maps and sockets. The kernel goes on forwarding, and answering probes."""
        self._close_maps()
        super().close()

    def _close_maps(self) -> None:
        groups, self._groups = self._groups, None
        if groups:
            groups.maps.close()

    def _record_change(self) -> None:
        self._is_pending = True
        self._wakeup.set()

    def _list_own_groups(self) -> list[tuple[GatewayGroup, EgressPolicy]]:
        return [
            (group, policy)
            for policy in self._policies.policies.values()
            for group in policy.groups
            if any(node.name == self._config.node for node in group.nodes)
        ]

    def _report(self, report: EgressReport) -> None:
        if self._error or self._is_pending:
            report.obstacles.append(self._error or "the gateway has not applied the latest policies")
        if self._groups:
            report.served.update(self._groups.describe())
            if self._groups.filling:
                report.obstacles.append("the gateway is fetching the NAT mappings of the other gateways")
        elif self._error:
            report.served.update((group.id, ServedGroup(problem=self._error)) for group, _ in self._list_own_groups())

    async def _run(self) -> None:
        if not self._kernel.egress_hooks.is_wanted:
            # After a reboot, the saved policies would make the node take its floating addresses,
            # although its kernel accepts no frame from any other node yet.
            await self._wait_for_nodes()
        while True:
            await self._wakeup.wait(CHECK_SECONDS if self._groups or self._error else None)
            if not self._policies.is_known:
                continue
            try:
                await self._reconcile()
                self._error = self._kernel.egress_hooks.error
            except (DatapathError, OSError) as error:
                previous, self._error = self._error, f"failed to configure the egress gateway, will retry: {error}"
                if self._error != previous:
                    log.error("%s", self._error)
            self._is_pending = self._is_pending and self._wakeup.is_set
            if self._groups or not self._error:
                self._emit_ready()

    def _emit_ready(self) -> None:
        ready = self._groups.ready if self._groups else frozenset[int]()
        if ready != self._emitted:
            self._emitted = ready
            self.ready.emit(ready)

    async def _reconcile(self) -> None:
        own, kernel = self._list_own_groups(), self._kernel
        if not (own or kernel.egress_hooks.is_wanted):
            return
        if self._groups is None or kernel.egress_hooks.error:
            await kernel.set_egress_hooks(is_wanted=True)
        self._groups = groups = self._groups or await kernel.links.run(self._open_groups)
        if groups:
            groups.maps.set_timeouts(self._conntrack.timeouts)
            # A new IPsec policy must not wait for the thread that reloads the programs.
            ipsec_version = await kernel.readers.run(groups.maps.read_ipsec_version)
            groups.apply(await kernel.readers.run(self._plan, own))
            groups.maps.confirm_ipsec(ipsec_version)
            self._has_maps.set()
            self._has_peers.set()
        if not own:
            self._emit_ready()
            await self._sweep()  # this releases the ports in cilia_nat
            self._close_maps()
            await kernel.set_egress_hooks(is_wanted=False)

    def _plan(self, own: list[tuple[GatewayGroup, EgressPolicy]]) -> dict[int, GroupPlan]:
        host, config, plans = read_host(self._kernel.devices), self._config, {}
        selectors = read_outbound_selectors()
        for group, policy in own:
            used = policy.families.intersection(config.versions)
            plan = plan_group(group, host, node=config.node, families=used, ports=config.egress_gateway_ports)
            plans[group.id] = respect_ipsec(plan, policy, selectors)
        return self._routes.apply(plans, {group.id: policy.destinations for group, policy in own})

    def _open_groups(self) -> GroupReconciler | None:
        objects = self._kernel.egress_hooks.objects
        return GroupReconciler(GatewayMaps(objects), self._sockets.send, self._wakeup.set) if objects else None

    async def _sweep(self) -> None:
        if groups := self._groups:
            for _ in groups.maps.sweep():
                await asyncio.sleep(0)
                if self._groups is not groups:
                    return

    async def _sweep_periodically(self) -> None:
        began, took = float("-inf"), 0.0
        while True:
            if self._groups is None:
                await self._has_maps.wait()
            await asyncio.sleep(min(self._conntrack.sweep_seconds, 1))
            try:
                interval = min(self._conntrack.sweep_seconds, MAX_SWEEP_SECONDS)
                if self._groups and self._groups.maps.pressure() > CROWDED:
                    interval = min(interval, took / SWEEP_CPU_SHARE)
                if time.monotonic() - began >= interval:
                    began, spent = time.monotonic(), time.thread_time()
                    await self._sweep()
                    took = time.thread_time() - spent
            except DatapathError as error:
                log.warning("failed to garbage-collect the egress gateway's mappings, will retry: %s", error)

    async def _ask_peers(self) -> None:
        while True:
            await self._has_peers.wait()
            while self._groups and self._groups.sync:
                self._groups.sync.tick()
                await asyncio.sleep(TICK_SECONDS)
                if self._groups and self._groups.filling:
                    await self._ask_while_filling()

    async def _ask_while_filling(self) -> None:
        with closing(Wire(VXLAN, self._config.vxlan_port)) as wire:
            while self._groups and self._groups.filling:
                self._groups.sync.probe_kernels(wire, self._groups.filling)
                self._groups.sync.tick()
                await asyncio.sleep(TICK_SECONDS)

    async def _listen(self) -> None:
        while True:
            await wait_readable(self._sockets.listener)
            if (received := self._sockets.receive()) and self._groups:
                try:
                    self._groups.sync.receive(*received)
                except DatapathError as error:
                    log.warning("failed to exchange NAT mappings with %s, will retry: %s", received[0], error)


# Detects that a gateway has lost its routes to a policy's destinations, so that pods fail over.
#
# A gateway that never had such a route stays in use, because a wide CIDR may stand for a few
# servers that have their own routes.


class RouteCheck:
    """Remembers the pairs of egress address and destination that have had a route."""

    def __init__(self) -> None:
        self._was_routed: set[tuple[str, str]] = set()

    def apply(self, plans: Mapping[int, GroupPlan], destinations: Mapping[int, Sequence[str]]) -> dict[int, GroupPlan]:
        """Return the plans, in which a family that has lost all its routes is not ready."""
        checked, current = dict(plans), set[tuple[str, str]]()
        for number, plan in plans.items():
            exits, problems = list[EgressExit](), [plan.problem]
            for each in (plan.entry.ipv4, plan.entry.ipv6):
                address = ip_text(unpack_ip(each.address))
                pairs = {(address, sample) for sample in islice(_samples(address, destinations[number]), MAX_SAMPLES)}
                routed = {pair for pair in pairs if each.is_ready and _has_route(*pair)}
                current |= routed | (pairs & self._was_routed)
                is_lost = each.is_ready and not routed and not pairs.isdisjoint(self._was_routed)
                exits.append(each._replace(is_ready=0) if is_lost else each)
                problems.append(f"the routes from {address} to the destinations are gone" if is_lost else "")
            entry = plan.entry._replace(ipv4=exits[0], ipv6=exits[1])
            checked[number] = replace(plan, entry=entry, problem="; ".join(filter(None, problems)))
        self._was_routed = current
        return checked


def _samples(address: str, cidrs: Sequence[str]) -> Iterator[str]:
    """Yield one host of each CIDR that has the family of ``address``."""
    for cidr in cidrs:
        if (":" in cidr) == (":" in address):
            network = ip_network(cidr)
            yield str(
                network[network.num_addresses // 3] if network.prefixlen else ip_address(UNROUTED[network.version])
            )


def _has_route(source: str, destination: str) -> bool:
    family = socket.AF_INET6 if ":" in source else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as lookup:
        lookup.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)  # the address may be floating
        lookup.bind((source, 0))
        return not lookup.connect_ex((destination, 9))  # sends nothing
    return False
