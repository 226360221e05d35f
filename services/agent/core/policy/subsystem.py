"""Policy subsystem: programs the policy maps for local identities, and checks them for drift."""

import logging
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial

import msgspec

from cilia.abi import maps
from cilia.abi.enums import AutomatonLimit
from cilia.bus import Bus
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.realisation import Acknowledgement, Postponed
from cilia.contracts.shared_sets import is_shared_set
from cilia.kernel.datapath.rcu import synchronize_rcu
from cilia.runtime.concurrency.notify import Signal
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Unavailable
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import MapEntryCounters, Subsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.policy.automata import Automata
from services.agent.core.policy.automaton_maps import AutomatonMaps
from services.agent.core.policy.drift import PolicyDrift
from services.agent.core.policy.maps import PolicyMaps
from services.agent.core.policy.peers import PeerAddresses
from services.agent.core.policy.postponement import find_lagging_peers
from services.agent.core.policy.reconciler import PolicyReconciler

log = logging.getLogger(__name__)


class PolicySubsystem(Subsystem):
    """Manages cilia_policy, its slots and the policy epoch.

    Attributes:
        peers: Set by the ipcache subsystem, which depends on policy and so is opened later.
    """

    peers: PeerAddresses

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        node: NodeSubsystem,
        count_endpoints: Callable[[Collection[Identity]], int],
    ) -> None:
        self._maps = self.own(PolicyMaps(kernel.objects))
        self._resolved = node.tables.resolved
        self.acknowledgements = Acknowledgements(
            node.bus,
            config.node,
            count_endpoints,
            self._maps.capacity,
            self._resolved.condense,
            lambda: self.reconciler.postponements.state,
        )
        self._automaton_maps = self.own(AutomatonMaps(kernel.objects))
        self._automata = Automata(self._automaton_maps, lambda: kernel.readers.run(synchronize_rcu))
        self.reconciler = PolicyReconciler(
            self._maps,
            node.tables.resolved,
            automata=self._automata,
            acknowledge=self.acknowledgements.publish,
            synchronize_rcu=lambda: kernel.readers.run(synchronize_rcu),
            find_lagging=partial(find_lagging_peers, node.bus),
        )
        self.reconciler.locks_down = config.endpoint_lockdown_on_policy_overflow
        self._drift = PolicyDrift(self._maps, self.reconciler, kernel.readers.run)
        kernel.drift_checks.add_loop(
            "policy", {"policy maps": self._drift.check_drift, "name patterns": self._automata.check_drift}
        )

    def loops(self) -> dict[str, Loop]:
        """Return all loops."""
        return {
            "resolved": self.reconciler.watch,
            "policy": lambda: self.reconciler.run(self.peers),
            "cleanup": self.reconciler.cleanups.run,
            "name patterns": self.reconciler.run_automata,
            "postponed permissions": self.reconciler.postponements.run,
            "shared rules": self._acknowledge_shared_rules,
        }

    async def _acknowledge_shared_rules(self) -> None:
        """Acknowledge the changes of the shared rules that leave nothing to write on this node."""
        while True:
            await self._resolved.wait_until(self._resolved.has_shared_news)
            await self.acknowledgements.publish({})

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the number of local identities whose policy does not fit into the policy map."""
        policy = self.reconciler
        refused = next(iter(self._describe_refusals()), "")
        return (LoopStatus(LoopName.POLICY, policy.wanted, len(policy.refused), policy.counters.refused, refused),)

    def warnings(self) -> Iterable[str]:
        """Return the permissions that wait for other nodes."""
        return self.reconciler.postponements.warnings()

    def errors(self) -> Iterable[str]:
        """Return the errors of policies that do not fit or cannot be repaired."""
        return *self._describe_refusals(), next(iter(self._resolved.errors.values()), ""), self._drift.error

    def _describe_refusals(self) -> list[str]:
        locked = set(self.reconciler.locked_down)
        return [
            f"{refusal}; its pods are locked down, and all their traffic is dropped" if each in locked else str(refusal)
            for each, refusal in self.reconciler.refused.items()
        ]

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the metrics of policy updates, delays, revisions and map entries."""
        policy = self.reconciler
        metrics.count("policy_reconciler", policy.counters)
        metrics.gauge("policy_entries", "entries in the map cilia_policy", lambda: policy.entries)
        metrics.gauge(
            "policy_refused",
            "identities whose policy currently does not fit in the BPF maps",
            lambda: len(policy.refused),
        )
        text = "identities whose traffic is all dropped, because their policy does not fit in the BPF maps"
        metrics.gauge("policy_locked_down", text, lambda: len(policy.locked_down))
        text = "automaton states allocated in BPF maps for matching DNS name patterns"
        metrics.gauges(
            "cilia_dns_pattern_states", text, lambda: [({}, self._automaton_maps.pages() * AutomatonLimit.PAGE_STATES)]
        )
        text = "seconds from the agent receiving a policy change until it is enforced"
        metrics.histogram("cilium_policy_implementation_delay", text, policy.delays.histogram)
        text = "highest policy revision enforced for any local identity"
        metrics.gauges("cilium_policy_max_revision", text, lambda: [({}, max(policy.realised.values(), default=0))])

    def map_entries(self) -> MapEntryCounters:
        """Return functions that count the entries of the policy maps."""
        policy = self.reconciler
        return {
            maps.POLICY.name: lambda: policy.entries,
            maps.POLICY_SLOTS.name: lambda: policy.slots_in_use,
            maps.DNS_STATES.name: self._automaton_maps.pages,
            maps.DNS_PATTERNS.name: self._automaton_maps.count_patterns,
        }


class Acknowledgements:
    """Publishes acknowledgements. The next one for the same identity supersedes a lost one.

    Args:
        count_endpoints: Returns the number of local endpoints with any of some identities.
        capacity: Maximum number of entries in the node's policy map.
        condense: Returns the sequences that stand for the enforced ones in a message.
        postponed: Returns what the enforced policies postpone.
    """

    def __init__(
        self,
        bus: Bus,
        node: NodeName,
        count_endpoints: Callable[[Collection[Identity]], int],
        capacity: int,
        condense: Callable[[Mapping[Identity, Revision]], dict[Identity, Revision]] = dict,
        postponed: Callable[[], Postponed | None] = lambda: None,
    ) -> None:
        self._bus = bus
        self._node = node
        self._count_endpoints = count_endpoints
        self._capacity = capacity
        self._condense = condense
        self._postponed = postponed
        self.realised = Signal[Mapping[Identity, Revision]]()

    async def publish(self, sequences: Mapping[Identity, Revision]) -> None:
        """Publish the policy sequence that is now enforced for each identity."""
        if subjects := {each: sequence for each, sequence in sequences.items() if not is_shared_set(each)}:
            self.realised.emit(subjects)
        news = self._condense(sequences)
        if not self._bus.connected:
            return
        concerned = self._count_endpoints(sequences)
        message = Acknowledgement(self._node, news, concerned, time.time_ns(), self._capacity, self._postponed())
        try:
            await self._bus.publish(self._bus.subjects.ack(self._node), msgspec.json.encode(message))
        except Unavailable as error:
            log.debug("failed to publish a policy acknowledgement: %s", error)
