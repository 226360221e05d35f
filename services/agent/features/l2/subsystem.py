"""L2 announcement subsystem: answers ARP and NDP for Service addresses on the node's uplinks. It is
active only while the node is eligible to announce an address.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

from cilia.abi import maps
from cilia.contracts.announcements import Announcements, L2Rule
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import parse_packed
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.uplinks import Segment
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.balancer.change_check import ChangeCheck
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.events.log import EventLog
from services.agent.features.announced_addresses import AddressReport, AnnouncementsSubsystem
from services.agent.features.l2.candidacy import EligibleAddresses, LinkState, applies_to, report_address
from services.agent.features.l2.claims import KernelClaims
from services.agent.features.l2.election import Election
from services.agent.features.l2.rank import Candidate, ConnectionState, ConnectionTracker, candidate_id
from services.agent.features.l2.speaker import Role
from services.agent.features.l2.uplinks import UplinkSpeakers

ABSENCE_SECONDS: Final = 300.0
"""How long an address stays on a node without an agent. Such a node misses changes of backends."""


class AnnouncerSubsystem(Subsystem):
    """Answers ARP and neighbour discovery for the addresses of Services."""

    def __init__(
        self,
        cluster: str,
        kernel: Kernel,
        announced: AnnouncementsSubsystem,
        balancer: BalancerSubsystem,
        log: EventLog,
    ) -> None:
        self._cluster, self._kernel, self._bus, self._events = cluster, kernel, announced.bus, log
        self._balancer, self._directory, self._contact = balancer, balancer.directory, ConnectionTracker()
        claims = self.own(kernel.objects.map(maps.L2_CLAIMS))
        self._claims = KernelClaims(lambda: claims)
        self._has_rules, self._is_synced = asyncio.Event(), False
        self._rules: tuple[L2Rule, ...] = ()
        self._is_leaving = False
        self._applied: dict[int, tuple[Segment, tuple[L2Rule, ...], bool]] = {}
        """Each current uplink -> its subnets, its rules, and whether it is a main uplink."""
        self._candidacies = defaultdict[int, EligibleAddresses](partial(EligibleAddresses, log.node))
        self._uplinks = UplinkSpeakers(
            kernel, log, subject="Service IPs", claims=self._claims, find_role=self._find_role
        )
        self._directory.service_changed.subscribe(self._on_service_change)
        announced.changed.subscribe(self._follow_rules)
        announced.checking_change.subscribe(self._check_change)
        announced.checked.subscribe(self._report_addresses)
        kernel.host.updated.subscribe(self._apply_rules)
        self._apply_rules()

    def loops(self) -> dict[str, Loop]:
        """Return the loop that runs the speakers of all uplinks."""
        return {"announcements": self._run}

    async def _run(self) -> None:
        """Leave the previous agent's claims in the kernel until the node knows its own."""
        await self._has_rules.wait()
        await self._balancer.wait_tables()
        self._is_synced = True
        self._prune_claims()
        await self._uplinks.run()

    def errors(self) -> Iterable[str]:
        """Return an error for each uplink on which announcing fails."""
        return [error for uplink, error in self._uplinks.errors.items() if uplink in self._uplinks.attended]

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the gauge of announced addresses."""
        metrics.gauge(
            "addresses_announced",
            "Service IPs that this node announces, counted once per uplink",
            lambda: sum(len(each.held) for each in self._uplinks.speakers.values()),
        )

    def warnings(self) -> Iterable[str]:
        """Return the L2 policies that match no uplink."""
        names = [segment.name for segment, _, _ in self._applied.values()]
        for rule in self._rules:
            if not any(applies_to(rule, name) for name in names):
                yield (
                    f"CiliumL2AnnouncementPolicy {rule.name}: spec.interfaces matches no uplink ({', '.join(names)}); "
                    "change it, or add the interface to the agent's setting 'uplinks'"
                )

    async def _check_change(self, check: ChangeCheck) -> None:
        """Make a change wait for the addresses that this node is eligible to announce."""
        check.addresses.update(
            check.find_addresses([rule.services for rule in self._rules if rule.name in check.scope.l2_policies])
        )
        for address in check.addresses:
            if any(parse_packed(address) in self._candidacies[uplink].addresses for uplink in self._uplinks.attended):
                check.announcements[address] = "the L2 election has no winner yet"

    def _follow_rules(self, row: Announcements) -> None:
        """Apply the node's new L2 announcement rules."""
        self._rules, self._is_leaving = row.l2, row.is_leaving
        self._has_rules.set()
        self._apply_rules()

    def _apply_rules(self) -> None:
        previous, self._applied = self._applied, {}
        for uplink, segment in self._kernel.devices.segments.items():
            if not segment.is_uplink:
                continue
            rules = tuple(rule for rule in self._rules if applies_to(rule, segment.name))
            is_main = uplink in self._kernel.devices.uplinks
            self._applied[uplink] = segment, rules, is_main
            if previous.get(uplink) != self._applied[uplink]:
                views = self._directory.views.select_public()
                candidacy = self._candidacies[uplink]
                self._uplinks.mark_changed(uplink, candidacy.set_rules(rules, views, None if is_main else segment))
        for uplink in self._candidacies.keys() - {*self._applied, *self._uplinks.attended, *self._uplinks.speakers}:
            del self._candidacies[uplink]
        self._choose_uplinks()

    def _report_addresses(self, addresses: Sequence[str], report: AddressReport) -> None:
        links = [self._link_state(*each) for each in self._kernel.devices.segments.items()]
        for address in addresses:
            report_address(address, links, report)

    def _link_state(self, uplink: int, segment: Segment) -> LinkState:
        if uplink not in self._applied:
            return LinkState(segment)
        eligible, speaker = self._candidacies[uplink].addresses, self._uplinks.speakers.get(uplink)
        if speaker is None:
            return LinkState(segment, eligible, problem=self._uplinks.errors.get(uplink, ""))
        return LinkState(segment, eligible, speaker.held, "" if speaker.has_carrier else f"{segment.name} has no link")

    def _on_service_change(self, name: str, before: ServiceView | None, after: ServiceView | None) -> None:
        for uplink in self._applied:
            if changed := self._candidacies[uplink].update_service(before, after, name):
                self._uplinks.mark_changed(uplink, changed)
                self._choose_uplinks()

    def _choose_uplinks(self) -> None:
        before = self._uplinks.attended
        self._uplinks.attend(uplink for uplink in self._applied if self._candidacies[uplink].addresses)
        if self._is_synced and before != self._uplinks.attended:
            self._prune_claims()

    def _prune_claims(self) -> None:
        """Remove the claims on the uplinks that have no speaker to do so."""
        self._claims.retain(lambda _, uplink: uplink in self._uplinks.attended)

    def _find_role(self, uplink: int, name: str) -> Role:
        own, wanted = Candidate(candidate_id(self._cluster, self._events.node, name)), self._candidacies[uplink]

        def elect(now: float, inherited: Iterable[bytes]) -> Election:
            return Election(own, wanted.addresses, now, wanted.sticky, inherited)

        return Role(own, elect, self._connection_state, ABSENCE_SECONDS)

    def _connection_state(self) -> ConnectionState:
        now = asyncio.get_running_loop().time()
        return self._contact.update_state(now, is_connected=self._bus.connected, is_leaving=self._is_leaving)


def open_l2(core: Core, group: Group, announced: AnnouncementsSubsystem) -> None:
    """Open the feature."""
    group.add(AnnouncerSubsystem(core.config.cluster, core.kernel, announced, core.balancer, core.events.log))
