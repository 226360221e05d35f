"""BGP subsystem: keeps BIRD's sessions and advertised routes up to date.

It is idle on a node that has never had a BGP peer.
"""

import asyncio
import logging
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls
from cilia.contracts.announcements import Announcements, Peering
from cilia.contracts.bgp import (
    AGENT_BGP_PEERS,
    AGENT_BGP_ROUTES,
    ESTABLISHED,
    KUBERNETES_BGP_PASSWORDS,
    BgpPeers,
    GetPasswords,
    Passwords,
)
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.kernel.bird.config import Session
from cilia.kernel.bird.control import CommandRefused
from cilia.runtime.concurrency.notify import Broadcast, Wakeup, finishes_within
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.net.spans import family_of
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import prefix
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.netlink.notifications import Subject
from services.agent.base.reconcile.plan import Status
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.balancer.change_check import ChangeCheck
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.routes.table import ROUTE_REMOVALS
from services.agent.features.announced_addresses import AddressReport, AnnouncementsSubsystem
from services.agent.features.bgp.desired import (
    DrainState,
    EgressRoute,
    egress_adverts,
    network_adverts,
    without_cluster_ips,
)
from services.agent.features.bgp.exchange import BgpExchange
from services.agent.features.bgp.host import Host, read_host
from services.agent.features.bgp.monitor import UNKNOWN, Monitor
from services.agent.features.bgp.routes import RouteReconciler
from services.agent.features.bgp.sessions import NoSession, resolve_session
from services.agent.features.bgp.speaker import Speaker

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 5.0
"""Interval for reading the host's addresses and the state of the sessions."""
PASSWORD_SECONDS: Final = 60.0
RETRY_SECONDS: Final = 0.5
DEBOUNCE_SECONDS: Final = 0.05
"""Delay after a route is deleted, so that one repair covers further deletions."""
CHECK_SECONDS: Final = 1.5
ANY_ROUTES: Final = "routes by BGP"
DRAIN_SECONDS: Final = 10.0
"""Time between the community GRACEFUL_SHUTDOWN and the withdrawal."""
CLUSTER_IPS_WITHHELD: Final = (
    "a CiliumBGPAdvertisement lists ClusterIP, but the node advertises no ClusterIP, because it does not serve them "
    "to outside clients; turn on the agent's setting balancer.external_cluster_ips"
)
RESPONSE_SECONDS: Final = 2.0
SECRETS_DIRECTORY: Final = "bgp-secrets"


class BgpSubsystem(Subsystem):
    """Reconciles BIRD's sessions and routes with the node's row in the announcements table."""

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        announced: AnnouncementsSubsystem,
        balancer: BalancerSubsystem,
        exchange: BgpExchange,
    ) -> None:
        self._config, self._kernel, self._bus, self._balancer = config, kernel, announced.bus, balancer
        self._speaker = Speaker(config.state_directory)
        self._monitor = Monitor(config.node, self._speaker.directory)
        self._routes = RouteReconciler(config.node, self._speaker, kernel.links.run, self._is_programmed)
        self._passwords = Passwords(self._speaker.state.passwords)
        self._clock = asyncio.get_running_loop().time
        self._row: Announcements | None = None
        self._derived: object = None
        self._derived_egress: object = None
        self._loaded: object = None
        self._confirmed: object = None
        """The peerings and exports that had been loaded when the speaker last responded."""
        self._due, self._sessions_changed = Wakeup(), Wakeup()
        self._reconciled = Broadcast()
        self._poll_at = self._passwords_at = self._refresh_at = -math.inf
        self._drained_at = -math.inf  # an agent that starts on a drained node does not warn again
        self._can_hand_over: bool | None = None
        """None until a leaving node has asked its substitutes."""
        self._error = ""
        self._withholds_cluster_ips = False
        self._exchange, exchange.why_unadvertised = exchange, self._why_unadvertised
        self._is_used, self._may_lack_routes = asyncio.Event(), False
        exchange.egress_changed.subscribe(self._on_egress_change)
        balancer.directory.service_changed.subscribe(self._on_service_change)
        announced.changed.subscribe(self._follow_row)
        announced.checking_change.subscribe(self._check_change)
        announced.checked.subscribe(self._report_addresses)
        # The kernel sends no notice for the IPv4 routes of a device that goes down.
        kernel.host.updated.subscribe(self._check_routes_soon)

    def _follow_row(self, row: Announcements) -> None:
        """Apply the node's new row of the announcements table."""
        exports = row.exports if self._config.balancer.external_cluster_ips else without_cluster_ips(row.exports)
        row, self._withholds_cluster_ips = replace(row, exports=exports), exports != row.exports
        if row.peerings or self._speaker.was_used or self._row:
            self._row, self._poll_at = row, -math.inf
            self._drained_at = min(self._drained_at, self._clock()) if row.is_leaving else math.inf
            self._is_used.set()
            self._due.set()

    def _on_egress_change(self) -> None:
        self._derived_egress = None
        if self._row:
            self._due.set()

    def _why_unadvertised(self, route: EgressRoute) -> str:
        """Return why no peer gets the route to an egress address, or an empty string."""
        if not (self._row and self._row.peerings):
            return "no CiliumBGPClusterConfig gives the node a peer"
        if not any(egress_adverts(self._row.exports, route)):
            return "no CiliumBGPAdvertisement for LoadBalancerIPs of this IP family selects the policy's labels"
        receivers = self._routes.find_receivers(route.address, ())
        obstacles = self._monitor.find_obstacles(receivers, family_of(route.address))
        return min(obstacles, default=self._error or "the BGP speaker does not have the route yet")

    def loops(self) -> dict[str, Loop]:
        """Return the loop that writes, and those that watch the speaker and the routes."""
        return {"bgp": self._run, "bgp sessions": self._watch, "bgp route notices": self._watch_routes}

    def calls(self) -> Calls:
        """Return the calls behind ``cilia bgp``."""
        return {
            **AGENT_BGP_PEERS.handled_by(self._monitor.read_peers),
            **AGENT_BGP_ROUTES.handled_by(self._monitor.read_routes),
        }

    def warnings(self) -> Iterable[str]:
        """Return BGP problems as warnings, because a down session must not keep pods off the
        node.
        """
        yield from (self._error, *self._monitor.warnings())
        if self._withholds_cluster_ips:
            yield CLUSTER_IPS_WITHHELD
        if self._can_hand_over is False:
            state = "drained" if self._row and self._row.draining else "cordoned"
            yield f"the node is {state}, but keeps its BGP routes to Services: no un{state} node can take them over"

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the gauges of the sessions."""
        self._monitor.register_metrics(metrics)

    async def _check_change(self, check: ChangeCheck) -> None:
        """Bring the routes and the sessions' states up to date, if a change concerns BGP."""
        if not self._row:
            return
        exported = check.find_addresses({each.services for each in self._row.exports if each.services})
        check.addresses.update(exported if check.scope.needs_bgp else ())
        is_concerned = check.scope.changes_bgp or exported & check.addresses
        if not is_concerned:
            return
        deadline = self._clock() + CHECK_SECONDS
        has_routes = await finishes_within(CHECK_SECONDS, self._catch_up())
        if not (has_routes and await finishes_within(deadline - self._clock(), self._check_sessions(check))):
            self._report_stall(check, self._row, () if has_routes else exported & check.addresses)

    def _report_stall(self, check: ChangeCheck, row: Announcements, unwritten: Iterable[str]) -> None:
        """Block a change of this speaker's configuration. Other nodes can complete other changes.

        Args:
            unwritten: Addresses whose routes may not be in the kernel yet.
        """
        check.bgp_stall = self._error or "the BGP speaker has not applied the change"
        check.announcements |= dict.fromkeys(unwritten, check.bgp_stall)
        if check.scope.changes_bgp and self._confirmed != (row.peerings, row.exports):
            check.obstacles.append(check.bgp_stall)
        elif check.scope.needs_bgp and row.peerings:
            check.announcements[ANY_ROUTES] = check.bgp_stall

    async def _catch_up(self) -> None:
        for _ in range(2):  # the first round may have begun before the change
            self._due.set()
            await self._reconciled.wait()

    async def _read_peers(self) -> BgpPeers:
        loaded, response = self._loaded, await self._monitor.read_peers()
        if all(each.state != UNKNOWN for each in response.peers):
            self._confirmed = loaded
        return response

    async def _check_sessions(self, check: ChangeCheck) -> None:
        peers = (await self._read_peers()).peers
        if check.scope.needs_bgp and self._error:
            check.obstacles.append(self._error)
        elif check.scope.needs_bgp and peers:
            is_up = any(each.state == ESTABLISHED for each in peers)
            check.announcements[ANY_ROUTES] = "" if is_up else next(self._monitor.warnings())

    def _on_service_change(self, name: str, before: ServiceView | None, after: ServiceView | None) -> None:
        rows = (each.service for each in (before, after) if each)
        if self._row and any(each.balancer_ips or each.external_ips or each.offers_cluster_ips for each in rows):
            self._routes.outdated[name] = after
            self._due.set()

    def _is_programmed(self, view: ServiceView) -> bool:
        plan = self._balancer.reconciler.plan
        return view.service.id in plan.applied and plan.status(view.service.id) is Status.DONE

    def _report_addresses(self, addresses: Sequence[str], report: AddressReport) -> None:
        lengths = {each.aggregation for each in (self._row or Announcements()).exports if each.aggregation is not None}
        for address in addresses if self._row else ():
            receivers = self._routes.find_receivers(address, lengths)
            obstacles = [
                each or report.bgp_stall for each in self._monitor.find_obstacles(receivers, family_of(address))
            ]
            if "" in obstacles:
                report.addresses.append(address)
            elif problem := next(iter(obstacles), self._error):
                report.problems.setdefault(problem, []).append(address)

    def _check_routes_soon(self) -> None:
        if self._routes.applied:
            self._may_lack_routes = True
            self._due.set()

    async def _watch_routes(self) -> None:
        await self._is_used.wait()
        with self._kernel.monitor(Subject.ROUTES, ROUTE_REMOVALS, self._routes.is_unwanted) as notifications:
            await notifications.watch(self._check_routes_soon)

    async def _watch(self) -> None:
        while True:
            await self._sessions_changed.wait(POLL_SECONDS if self._monitor.sessions else None)
            await self._monitor.ping_routers()
            own, row = await self._read_peers(), self._row
            if row and row.is_leaving and any(each.services for each in row.exports):
                self._can_hand_over = await can_hand_over(self._bus, own, row.substitutes, is_drained=row.draining)
                self._due.set()
            else:
                self._can_hand_over = None

    async def _run(self) -> None:
        await self._due.wait()
        while row := self._row:
            try:
                await self._reconcile(row)
                self._error = ""
            except (OSError, ValueError, CommandRefused) as error:
                if (text := f"failed to update the BGP speaker, will retry: {error}") != self._error:
                    log.error("%s", text)
                self._error, self._poll_at = text, -math.inf
            self._reconciled.notify()
            if self._routes.outdated or not self._routes.has_pruned:
                await self._due.wait(RETRY_SECONDS)
            else:
                await self._due.wait(POLL_SECONDS if row.peerings or self._error else None)

    async def _reconcile(self, row: Announcements) -> None:
        if self._may_lack_routes:
            await asyncio.sleep(DEBOUNCE_SECONDS)
            self._may_lack_routes = False
            await self._routes.read()
        now = self._clock()
        is_poll = now >= self._poll_at
        if is_poll:
            self._poll_at = now + POLL_SECONDS - RETRY_SECONDS
            await self._poll(row, now)
        drain = DrainState.NONE
        if row.is_leaving:
            may_withdraw = row.substitutes and self._can_hand_over
            drain = DrainState.DONE if may_withdraw and now >= self._drained_at + DRAIN_SECONDS else DrainState.WARNING
        if self._derived != (row.exports, drain):
            self._derived = (row.exports, drain)
            self._routes.outdated |= self._balancer.directory.views.select_public()
        egress = self._exchange.egress_routes
        if self._derived_egress != row.exports:
            self._derived_egress = row.exports
            self._routes.set_egress(each for route in egress or () for each in egress_adverts(row.exports, route))
        is_complete = self._balancer.reconciler.plan.is_complete and egress is not None
        await self._routes.recompute_routes(row.exports, drain, is_complete=is_complete)
        await self._routes.write([each for each in self._monitor.sessions.values() if not isinstance(each, str)])
        if is_poll:
            await self._speaker.load()
        self._loaded = (row.peerings, row.exports) if self._speaker.is_loaded else None

    async def _poll(self, row: Announcements, now: float) -> None:
        if now >= self._refresh_at:
            await self._routes.read()
            self._speaker.check_file()
            self._refresh_at = now + self._config.routes_refresh_seconds
        secrets = {each.options.secret for each in row.peerings} - {""}
        if now >= self._passwords_at or secrets != self._passwords.found.keys() or not self._config.kubernetes.enabled:
            self._passwords = await fetch_passwords(self._config, self._bus, secrets, self._passwords.found)
            self._passwords_at = now + PASSWORD_SECONDS
        host = await self._kernel.links.run(read_host, row)
        self._routes.set_networks(network_adverts(row.exports, host.addresses()))
        if (sessions := {each: self._resolve_session(each, host) for each in row.peerings}) != self._monitor.sessions:
            self._monitor.sessions = sessions
            self._sessions_changed.set()
        self._exchange.sessions_resolved.emit([each for each in sessions.values() if not isinstance(each, str)])

    def _resolve_session(self, peering: Peering, host: Host) -> Session | str:
        own = tuple(filter(None, (self._config.ipv4, self._config.ipv6)))
        try:
            return resolve_session(peering, host, self._passwords, own)
        except NoSession as error:
            return str(error)


async def can_hand_over(bus: Bus, own: BgpPeers, substitutes: Iterable[NodeName], *, is_drained: bool) -> bool:
    """Return True if each of this node's connected routers gets routes from a substitute.

    A cordon does not mean that the node will stop, and admins cordon entire node pools. So the
    configuration of the other nodes is not enough: they may be dead, or unknown to the routers.

    For a drained node, any router is enough.
    """
    routers = {each.address for each in own.peers if each.state == ESTABLISHED}
    for node in substitutes:
        with suppress(Refused, Unavailable):
            response = await bus.call_node(node, AGENT_BGP_PEERS, Empty(), timeout=RESPONSE_SECONDS)
            served = {each.address for each in response.peers if each.state == ESTABLISHED and each.advertised}
            routers -= served
            if not routers or (is_drained and served):
                return True
    return False


async def fetch_passwords(config: Config, bus: Bus, names: Collection[str], known: Mapping[str, str]) -> Passwords:
    """Return the passwords. The known ones are kept unless their secrets are certainly gone."""
    if not names:
        return Passwords()
    if not config.kubernetes.enabled:
        return await asyncio.to_thread(_read_files, Path(config.state_directory, SECRETS_DIRECTORY), names)
    kept = {name: known[name] for name in names if name in known}
    try:
        response = await bus.call(KUBERNETES_BGP_PASSWORDS, GetPasswords(config.node), timeout=3.0)
    except (Refused, Unavailable) as error:
        return Passwords(kept, {name: str(error) for name in names if name not in kept})
    return Passwords({name: kept[name] for name in kept.keys() - response.missing} | response.found, response.missing)


def _read_files(directory: Path, names: Collection[str]) -> Passwords:
    passwords = Passwords()
    for name in names:
        try:
            passwords.found[name] = (directory / name).read_text("utf-8-sig", errors="replace").removesuffix("\n")
        except OSError as error:
            passwords.missing[name] = f"failed to read {directory / name}: {error.strerror}"
    return passwords


def open_bgp(core: Core, group: Group, announced: AnnouncementsSubsystem, exchange: BgpExchange) -> None:
    """Open the feature."""

    def open_pods(row: Announcements) -> None:
        if not row.unknown:
            core.ipcache.reconciler.set_advertised(prefix(each) for export in row.exports for each in export.networks)

    announced.changed.subscribe(open_pods)
    group.add(BgpSubsystem(core.config, core.kernel, announced, core.balancer, exchange))
