"""A deliberately simple model of pods and policies, which gives a simulation's expected verdicts.

While requests are in flight, a policy or label has several possible values. A flow *may* pass if
one combination of policies allows it at both ends, and *must* pass if all do. Only a relabelled pod
may have its old labels at one end and its new labels at the other.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import product
from typing import Any, Self

from laboratory.simulation.world.register import Register
from laboratory.simulation.world.rules import PORT, Rule, verdicts


@dataclass(frozen=True, slots=True)
class Exposure:
    """A Service (``s1``, ``s2``, ...) for an app's pods. Its port encodes its name and app."""

    app: str
    is_local: bool

    @classmethod
    def at(cls, port: int, *, is_local: bool) -> tuple[str, Self]:
        """Decode a port into a Service's name and definition."""
        return f"s{port // 1000}", cls(chr(port % 1000), is_local)

    def port(self, name: str) -> int:
        """Return its port under a name."""
        return int(name.removeprefix("s")) * 1000 + ord(self.app)

    def document(self, name: str) -> str:
        """Return the Service's manifest."""
        spec = {
            "selector": {"app": self.app},
            "ports": [{"port": self.port(name), "targetPort": PORT}],
            "internalTrafficPolicy": "Local" if self.is_local else "Cluster",
        }
        return json.dumps({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})


@dataclass(slots=True)
class Pod:
    """A pod's state, as far as the client that created it can know."""

    node: str
    app: Register[str]
    address: str = ""
    """Empty until its creation was answered."""
    endpoint: int = 0
    """Its endpoint ID, which distinguishes it from a later pod with the same address."""
    is_known: bool = False
    """The response confirmed that all nodes know the pod, and no node was lagging."""
    is_going: bool = False
    """The pod's deletion was requested, or the outcome of its creation is unknown."""
    is_lost: bool = False
    """Its address has been in another node's block, or was its own node's gateway. The agent
    disconnects such a pod.
    """


@dataclass(slots=True)
class Model:
    """All pods, policies and services."""

    pods: dict[str, Pod] = field(default_factory=dict)
    policies: dict[str, Register[Rule | None]] = field(default_factory=dict)
    services: dict[str, Register[Exposure | None]] = field(default_factory=dict)
    files: set[str] = field(default_factory=set)
    """Policies of the watched directory. No loss or restore of etcd may change them."""
    encryption: Register[bool] = field(default_factory=lambda: Register.of(False))
    """The orders to switch encryption on or off. A restore is not such an order."""
    disruptions: int = 0
    """How often a node was removed or etcd's data was replaced."""
    removed: set[str] = field(default_factory=set)
    """Nodes that were removed at some time, for which a change may not have waited."""
    absent: set[str] = field(default_factory=set)
    """Nodes that were absent from a rebuilt etcd at some time."""
    may_cut_absent: bool = True
    """The pods of those nodes may lose allowed traffic with other nodes."""

    def service(self, name: str) -> Register[Exposure | None]:
        """Return the register of a service, which isn't there at first."""
        return self.services.setdefault(name, Register.of(None))

    def stored(self) -> dict[str, list[Any]]:
        """Return the possible values in etcd of each policy and Service."""
        return {name: each.stored() for name, each in (self.policies | self.services).items()}

    def restore(self, stored: Mapping[str, list[Any]]) -> None:
        """Roll back to an earlier result of :meth:`stored`."""
        self.disruptions += 1
        for name in self.policies.keys() - self.files:
            self.policies[name] = self.policies[name].restored(stored.get(name, [None]))
        self.services = {name: each.restored(stored.get(name, [None])) for name, each in self.services.items()}

    def policy(self, name: str) -> Register[Rule | None]:
        """Return the register of a policy, which isn't there at first."""
        return self.policies.setdefault(name, Register.of(None))

    def is_settled(self) -> bool:
        """Return True if all nodes enforce the same version of each policy.

        A lagging node may enforce a version that allows an app, without knowing the identity of
        that app's first pod.
        """
        return all(len(each.in_force()) == 1 for each in self.policies.values())

    def may_pass(self, source: Pod, destination: Pod, port: int) -> bool:
        """Return True if some possible combination of policies and labels allows a flow."""
        return any(any(egress) and any(ingress) for egress, ingress in self._verdicts(source, destination, port))

    def must_pass(self, source: Pod, destination: Pod, port: int) -> bool:
        """Return True if every possible combination of policies and labels allows a flow."""
        if self.may_cut_absent and source.node != destination.node and self.absent & {source.node, destination.node}:
            return False
        return all(all(egress + ingress) for egress, ingress in self._verdicts(source, destination, port))

    def _verdicts(self, source: Pod, destination: Pod, port: int) -> list[tuple[tuple[bool, ...], tuple[bool, ...]]]:
        """Return for each combination of policies the egress and ingress verdicts, by labels."""
        policies = tuple(tuple(each.in_force()) for each in self.policies.values())
        apps = list(product(source.app.in_force(), destination.app.in_force()))
        ends = [(sender, receiver, True) for sender, receiver in apps]
        ends += [(receiver, sender, False) for sender, receiver in apps]
        return [(each[: len(apps)], each[len(apps) :]) for each in verdicts(policies, tuple(ends), port)]
