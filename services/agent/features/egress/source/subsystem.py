"""Sends the flows of selected local pods to egress gateways (docs/internals/egress-gateway.md)."""

import asyncio
from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from typing import Final

from msgspec.structs import replace

from cilia.abi import maps
from cilia.contracts.tables import ONE_SHARD
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import ipv4_to_int
from services.agent.base.config import Config
from services.agent.base.datapath.drift.loop import DECODED_PER_CHECK, throttle_check
from services.agent.base.datapath.drift.reporter import Drift, summarise_drift
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.devices import VXLAN
from services.agent.base.subsystem import MapEntryCounters, Subsystem
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.features.egress.policies import EgressPolicies, EgressReport
from services.agent.features.egress.source.classifier import Classifier
from services.agent.features.egress.source.rules import destination_of
from services.agent.features.egress.source.wire import Wire

SCAN_SECONDS: Final = 0.5
"""Minimum time between two searches of the table ``prefixes`` for API servers."""


class EgressSource(Subsystem):
    """The egress gateway at the node of a pod."""

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        node: NodeSubsystem,
        endpoints: EndpointSubsystem,
        policies: EgressPolicies,
    ) -> None:
        self._prefixes, self._readers, self._port = node.tables.prefixes, kernel.readers, config.vxlan_port
        wire, own = self.own(Wire(VXLAN, config.vxlan_port)), ipv4_to_int(config.ipv4)
        self._classifier = self.own(
            Classifier(kernel.objects, policies, pods=endpoints.endpoints, table=endpoints.table, wire=wire, node=own)
        )
        self._rules, self._failover = self._classifier.rules, self._classifier.failover
        self.gateway_of = self._failover.gateway_of
        endpoints.lifecycle.before_start.subscribe(self._classifier.wait_classified)
        policies.reporting.subscribe(self._report)
        check = throttle_check(self.check_drift, lambda: len(self._rules), DECODED_PER_CHECK)
        kernel.drift_checks.add("egress rules", check)

    def loops(self) -> dict[str, Loop]:
        """Return the loops that classify pods and follow the gateways."""
        return {
            "egress rules": self._classifier.run,
            "egress probes": self._failover.run,
            "egress resets": self._failover.reset_lost,
            "egress API servers": self._watch_api_servers,
        }

    def warnings(self) -> Iterable[str]:
        """Return why the flows of local pods are dropped."""
        yield from self._list_failures()
        for name, groups in self._list_groups():
            if not groups:
                yield f"egress gateway policy {name} drops flows, because a pod's or this node's labels are not known"
            elif not (
                any(self._failover.describe(each).gateway for each in groups) or self._failover.list_awaited(groups)
            ):
                yield f"egress gateway policy {name} drops new flows, because no gateway responds on UDP port {self._port}"

    def map_entries(self) -> MapEntryCounters:
        """Return how full the maps are."""
        return {
            maps.EGRESS_RULES.name: lambda: len(self._rules),
            maps.EGRESS_PATHS.name: lambda: len(self._failover.entries),
        }

    async def check_drift(self) -> list[Drift]:
        """Check and repair both maps, and return the differences."""
        writes, found = self._rules.writes, await self._readers.run(self._rules.read)
        wrong = self._failover.repair() + (self._rules.repair(found) if writes == self._rules.writes else [])
        return [summarise_drift("egress rules", wrong, len(wrong))]

    def _list_groups(self) -> list[tuple[str, tuple[int, ...]]]:
        """Return the policies of local pods with their groups; none if labels are unknown."""
        found = {(each.name, bool(own)): each for some in self._classifier.selected.values() for each, own in some}
        return [
            (name, tuple(group.id for group in each.groups if is_known)) for (name, is_known), each in found.items()
        ]

    def _list_failures(self) -> Iterator[str]:
        return filter(None, (self._failover.error, min(self._classifier.errors.values(), default="")))

    def _report(self, report: EgressReport) -> None:
        report.endpoints = sum(map(bool, self._classifier.selected.values()))
        report.obstacles += self._list_failures()
        if not self._classifier.is_current:
            report.obstacles.append("the agent is applying the egress gateway policies to its pods")
        awaited: set[str] = set()
        chosen = {group for each in self._classifier.choices.values() for group in each.values()}
        for _, groups in self._list_groups():
            report.used |= {
                each: replace(self._failover.describe(each), is_spare=each not in chosen) for each in groups
            }
            awaited |= self._failover.list_awaited(groups)
        report.obstacles += (f"egress gateway {name} has not responded yet" for name in sorted(awaited))

    async def _watch_api_servers(self) -> None:
        table, seen = self._prefixes, -1

        def has_changed() -> bool:
            return table.complete and table.sequence(ONE_SHARD) != seen

        while True:
            await table.wait_until(has_changed)
            seen = table.sequence(ONE_SHARD)
            servers = (prefix for prefix, row in table.rows(ONE_SHARD).items() if row.is_api_server)
            self._classifier.set_api_servers({destination_of(ip_network(each)) for each in servers})
            await asyncio.sleep(SCAN_SECONDS)
