"""Matches the local pods against the egress gateway policies, and programs the result.

A pod is classified when its record changes, which is before cilia_endpoints lets it send.
"""

import asyncio
from collections.abc import Iterable, Set
from typing import Final

from cilia.kernel.datapath.errors import MapError
from cilia.kernel.datapath.objects import LoadedObject
from cilia.model.egress.matching import Selection, rank_groups
from cilia.runtime.concurrency.notify import Broadcast, Wakeup, finishes_within
from services.agent.core.endpoint.maps import EndpointMap
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.features.egress.policies import EgressPolicies
from services.agent.features.egress.source.failover import Failover
from services.agent.features.egress.source.rules import (
    ANY_POD,
    API_SERVER,
    UNCLASSIFIED,
    UNSELECTED,
    Choices,
    Destination,
    RuleMap,
    Rules,
    Subject,
    build_rules,
)
from services.agent.features.egress.source.wire import Wire

START_SECONDS: Final = 1.0
"""How long a new pod waits for the policies. It then starts without access to the world."""
RETRY_SECONDS: Final = 5.0


class Classifier:
    """The only writer of cilia_egress_rules.

    Attributes:
        selected: The policies that select each pod, by its ID.
        choices: The groups that each pod's new flows use, by its ID.
        errors: Why a pod is unclassified, by its ID.
    """

    def __init__(
        self,
        objects: LoadedObject,
        policies: EgressPolicies,
        *,
        pods: Endpoints,
        table: EndpointMap,
        wire: Wire,
        node: int,
    ) -> None:
        self._policies, self._pods, self._table = policies, pods, table
        self.rules = RuleMap(objects)
        self.failover = Failover(
            objects, wire, node=node, renew_flows=self._renew_flows, choose_again=self._choose_again
        )
        self.selected: dict[int, tuple[Selection, ...]] = {}
        self.choices: dict[int, Choices] = {}
        self.errors: dict[int, str] = {}
        self._subjects = {_subject(pod): pod for pod in pods if pod.identity}
        inherited = {key.group for key in self.failover.entries}
        self._used: dict[int, set[int]] = {pod.id: set(inherited) for pod in pods}
        """The groups through which each pod may have flows."""
        entries = self.rules.entries.values()
        self._api_servers = {key for rules in entries for key, rule in rules.items() if rule == API_SERVER}
        self._cache: dict[object, Rules] = {}
        self._pending: set[Subject] = set()
        self._wakeup, self._reconciled = Wakeup(), Broadcast()
        self._classified = {each.endpoint for each in self.rules.entries}
        """The pods to which saved policies may be applied."""
        if ANY_POD not in self.rules.entries:
            for subject in self._subjects.keys() - self.rules.entries.keys():
                if policies.is_known:  # the feature was on, and the pinned maps are lost
                    self._classified.add(subject.endpoint)
                    self._classify(self._subjects[subject])
                else:  # the feature was off, so running pods keep their way
                    self.rules.put(subject, UNSELECTED)
            self.rules.put(ANY_POD, UNCLASSIFIED)
        self._renew_flows(inherited)  # the previous agent may have ended in the middle of a fail-over
        pods.changing.subscribe(self._on_pod_change)
        policies.changed.subscribe(self._schedule_all)

    def close(self) -> None:
        """Close the maps."""
        self.rules.close()
        self.failover.close()

    @property
    def is_current(self) -> bool:
        """Whether the latest policies have been applied to all pods."""
        return not (self._pending or self._wakeup.is_set)

    def set_api_servers(self, servers: set[Destination]) -> None:
        """Exempt the API servers. If none is listed, they are expected back at their addresses."""
        if servers and servers != self._api_servers:
            self._api_servers = servers
            self._schedule_all()

    async def wait_classified(self, pod: Pod) -> None:
        """Wait briefly until a new pod has its rules."""
        await finishes_within(START_SECONDS, self._reconciled.wait_until(lambda: _subject(pod) in self.rules.entries))

    async def run(self) -> None:
        """Apply changes of the policies, and remove what deleted pods leave, until cancelled."""
        while True:
            await self._wakeup.wait(RETRY_SECONDS if self.errors else None)
            self._prune()
            self._pending |= {each for each in self._subjects if each.endpoint in self.errors}
            while self._pending:
                await asyncio.sleep(0)
                if pod := self._subjects.get(self._pending.pop()):
                    self._classify(pod)
            if self._policies.is_known:
                self._update_groups()
            self._reconciled.notify()

    def _schedule_all(self) -> None:
        self._cache.clear()
        self._pending |= self._subjects.keys()
        self._wakeup.set()

    def _on_pod_change(self, previous: Pod | None, pod: Pod) -> None:
        if pod.identity and not pod.disconnecting:
            self._subjects[_subject(pod)] = pod
            self._classify(pod, is_latest=True)
        if pod.disconnecting or (previous and previous.identity not in (0, pod.identity)):
            self._wakeup.set()

    def _classify(self, pod: Pod, *, is_latest: bool = False) -> None:
        """Write a pod's rules, after the paths that they lead to."""
        policies = self._policies
        if not (policies.is_complete or (policies.is_known and pod.id in self._classified)):
            return
        selections = policies.select(pod.labels, pod.full_name)
        choices = self._choose_groups(pod, selections)
        key = bool(selections), *choices.items()
        if key not in self._cache:
            self._cache[key] = build_rules(selections, choices, self._api_servers)
        if selections:
            self.failover.write()
        if is_latest or self._pods.get(pod.id) == pod:
            self.selected[pod.id], self.choices[pod.id] = selections, choices
        self._classified.add(pod.id)
        self._write(pod, self._cache[key])

    def _choose_groups(self, pod: Pod, selections: Iterable[Selection]) -> Choices:
        """Use all groups of each policy, because they stand by for each other."""
        choices = {}
        for policy, own in selections:
            groups, families = rank_groups(policy, pod.full_name) if own else [], policy.families
            for group in groups:
                self.failover.use(policy.name, group, families)
                self._used.setdefault(pod.id, set()).add(group.id)
            for family in families:
                choices[policy.name, family] = self.failover.choose_group(groups, family) if groups else 0
        return choices

    def _choose_again(self, names: Set[str]) -> None:
        """Switch the rules at once, so that a client whose connection is reset finds a gateway."""
        for pod in self._subjects.values():
            if any(policy.name in names and len(policy.groups) > 1 for policy, _ in self.selected.get(pod.id, ())):
                self._classify(pod)

    def _write(self, pod: Pod, rules: Rules) -> None:
        old = self.rules.entries.get(_subject(pod), rules)
        try:
            self.rules.put(_subject(pod), rules)
            self.errors.pop(pod.id, None)
        except MapError as error:
            if pod.id not in self.errors:
                self._wakeup.set()
            self.errors[pod.id] = f"endpoint {pod.full_name} cannot leave the cluster: {error}; raise maps.egress_rules"
        for address in pod.address_ints if old != rules else ():
            self._table.renew(address)  # flows without replies follow the new rules

    def _prune(self) -> None:
        """Forget each identity that neither a pod's record nor cilia_endpoints has."""
        live = {_subject(pod) for pod in self._pods if not pod.disconnecting}
        live |= {Subject(each.identity, each.id) for each in self._table.entries.values()}
        self._subjects = {subject: pod for subject, pod in self._subjects.items() if subject in live}
        for subject in self.rules.entries.keys() - live - {ANY_POD}:
            self.rules.put(subject, {})
        endpoints = {each.endpoint for each in live}
        for gone in (self._classified | self._used.keys()) - endpoints:
            self._classified.discard(gone)
            self._used.pop(gone, None)
            self.selected.pop(gone, None)
            self.choices.pop(gone, None)
            self.errors.pop(gone, None)

    def _update_groups(self) -> None:
        """Keep each existing group that a running pod has used, because its flows stay with it."""
        groups = {group.id: (name, group) for name, each in self._policies.policies.items() for group in each.groups}
        wanted = groups.keys() & set[int]().union(*self._used.values())
        for key in self.failover.entries:
            if not key.node and key.group in wanted:
                self.failover.use(*groups[key.group], [key.family])
        self.failover.retain(wanted)
        self.failover.write()
        if not self.failover.error:
            self._used = {endpoint: used & wanted for endpoint, used in self._used.items()}

    def _renew_flows(self, groups: Set[int]) -> None:
        for pod in self._pods if groups else ():
            if not groups.isdisjoint(self._used.get(pod.id, ())):
                for address in pod.address_ints:
                    self._table.renew(address)


def _subject(pod: Pod) -> Subject:
    return Subject(pod.identity, pod.id)
