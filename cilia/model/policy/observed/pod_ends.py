"""Gives the pods of recorded flows the identities that they would have under other policies.

The record has only the labels that identities had at that time. If a policy tells a peer's pods
apart by another label or by their addresses, the flow is evaluated for each kind of pod.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import cache
from ipaddress import ip_network
from itertools import product
from typing import Final

from msgspec import structs

from cilia.contracts.flows import RecordedPeer
from cilia.contracts.labels import Label, Labels
from cilia.contracts.pod_criteria import PodCriterionKind
from cilia.model.policy.engine.pod_criteria import PodNetworks, pod_criteria_of
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.observed.flows import ObservedFlow

SOME_PODS: Final = "only for some pods"
MAX_ADDRESSES: Final = 1 << 16
"""A larger prefix is not a list of pods' addresses, so it is not divided."""
MAX_VARIANTS: Final = 4096


class PodEnds:
    """Labels pods as the identity component would for some policies."""

    def __init__(self, policies: Iterable[Policy]) -> None:
        criteria = {each for policy in policies for each in pod_criteria_of(policy)}
        self._keys = {each.value for each in criteria if each.kind is not PodCriterionKind.NETWORK}
        self._networks = PodNetworks(criteria)
        self._split = cache(self._split_peer)

    def choose(
        self, flow: ObservedFlow, before: FlowEvaluator | None, after: FlowEvaluator
    ) -> tuple[ObservedFlow, str]:
        """Return the variant that a change affects, and a note if it does not affect all."""
        if not (variants := self._variants(flow)):
            return flow, ""
        old = {
            name: before.evaluate_recorded(each).allowed if before else flow.passed for name, each in variants.items()
        }
        # A pod whose verdict contradicts the record is not the one that has made the flow.
        likely = [name for name in variants if old[name] == flow.passed] or [*variants]
        changed = [name for name in likely if after.evaluate_recorded(variants[name]).allowed != old[name]]
        if len(changed) in (0, len(likely)):
            return variants[likely[0]], ""
        return variants[changed[0]], f"{'denied' if old[changed[0]] else 'allowed'} {SOME_PODS}, such as {changed[0]}"

    def _variants(self, flow: ObservedFlow) -> dict[str, ObservedFlow]:
        """Return a flow once for each kind of pod at its ends, by a description of those pods."""
        sources, destinations = self._split(flow.source), self._split(flow.destination)
        if (sources, destinations) == ({"": flow.source}, {"": flow.destination}):
            return {}
        pairs: Iterable[tuple[tuple[str, RecordedPeer], ...]] = product(sources.items(), destinations.items())
        if len(sources) * len(destinations) > MAX_VARIANTS:  # vary one end at a time
            first, second = [*sources.items()], [*destinations.items()]
            pairs = (*product(first, second[:1]), *product(first[:1], second))
        return {
            " to ".join(filter(None, (one, other))) or "the others": replace(flow, source=source, destination=server)
            for (one, source), (other, server) in pairs
        }

    def _split_peer(self, peer: RecordedPeer) -> dict[str, RecordedPeer]:
        tested = {tuple(each for each in some if Label.parse(each).key in self._keys) for some in peer.omitted_labels}
        return {
            ",".join((*more, *example)): structs.replace(peer, labels=(*peer.labels, *more), prefixes=prefixes)
            for more in sorted(tested) or [()]
            for example, prefixes in self._split_addresses(peer.prefixes)
        }

    def _split_addresses(self, prefixes: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], tuple[str, ...]]]:
        """Yield the groups of addresses that are inside the same networks, each with an example.

        The record does not pair a pod's two addresses, so each combination of families counts.
        """
        groups = defaultdict[tuple[int, Labels], list[str]](list)
        networks = [*map(ip_network, prefixes)] if self._networks else []
        if sum(each.num_addresses for each in networks) <= MAX_ADDRESSES:
            for address in (address for each in networks for address in each):
                groups[address.version, self._networks.labels_of([str(address)])].append(str(address))
        split = {version for version in (4, 6) if sum(each == version for each, _ in groups) > 1}
        if not split:
            yield (), prefixes
        of_family = [[each for (family, _), each in groups.items() if family == version] or [[]] for version in (4, 6)]
        for ipv4, ipv6 in product(*of_family) if split else ():
            yield tuple(each[0] for version, each in ((4, ipv4), (6, ipv6)) if version in split), (*ipv4, *ipv6)
