"""A deliberately simple model of pods and policies, which gives a simulation's expected verdicts.

A policy selects the pods of one app. They then accept traffic only on port 80, and only from apps
that one of their policies lists. While requests are in flight, a policy or label has several
possible values. A flow *may* pass if some combination of values allows it, and *must* pass if all
do.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import product
from typing import Any, Final, Self

from laboratory.simulation.world.register import Register

PORT: Final = 80
OTHER_PORT: Final = 81


@dataclass(frozen=True, slots=True)
class Rule:
    """A policy that allows ingress to the app ``target`` from the apps in ``peers``."""

    target: str
    peers: tuple[str, ...]

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read ``a<b,c``."""
        target, _, peers = text.partition("<")
        return cls(target, tuple(filter(None, peers.split(","))))

    def names(self, peer: str, port: int) -> bool:
        """Return True if the rule allows the app ``peer`` to reach this port."""
        return port == PORT and peer in self.peers

    def document(self, name: str) -> str:
        """Return the policy's manifest. A rule without peers denies all ingress."""
        peers = [{"matchLabels": {"app": peer}} for peer in self.peers]
        ports = [{"ports": [{"port": str(PORT), "protocol": "TCP"}]}]
        policy = {
            "apiVersion": "cilium.io/v2",
            "kind": "CiliumNetworkPolicy",
            "metadata": {"name": name},
            "spec": {
                "endpointSelector": {"matchLabels": {"app": self.target}},
                "ingress": [{"fromEndpoints": peers, "toPorts": ports} if peers else {}],
            },
        }
        return json.dumps(policy)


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
    is_known: bool = False
    """The response confirmed that all nodes know the pod, and no node was lagging."""
    is_outside: bool = False
    """The pod's node was removed at some point, so policy changes may not have waited for it."""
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
    removed: set[str] = field(default_factory=set)
    """Nodes that were removed at some time, for which a change may not have waited."""

    def service(self, name: str) -> Register[Exposure | None]:
        """Return the register of a service, which isn't there at first."""
        return self.services.setdefault(name, Register.of(None))

    def stored(self) -> dict[str, list[Any]]:
        """Return the possible values in etcd of each policy and Service."""
        return {name: each.stored() for name, each in (self.policies | self.services).items()}

    def restore(self, stored: Mapping[str, list[Any]]) -> None:
        """Roll back to an earlier result of :meth:`stored`."""
        self.policies = {name: each.restored(stored.get(name, [None])) for name, each in self.policies.items()}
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
        policies = [each.in_force() for each in self.policies.values()]
        return any(_may_pass(policies, *ends, port) for ends in _ends(source, destination))

    def must_pass(self, source: Pod, destination: Pod, port: int) -> bool:
        """Return True if every possible combination of policies and labels allows a flow."""
        policies = [each.in_force() for each in self.policies.values()]
        return not any(_may_be_denied(policies, *ends, port) for ends in _ends(source, destination))


def _ends(source: Pod, destination: Pod) -> Iterable[tuple[str, str]]:
    return product(source.app.in_force(), destination.app.in_force())


def _may_pass(policies: list[list[Rule | None]], peer: str, app: str, port: int) -> bool:
    """Return True if possibly no policy selects ``app``, or possibly one allows ``peer``."""
    return all(any(rule is None or rule.target != app for rule in choice) for choice in policies) or any(
        rule is not None and rule.target == app and rule.names(peer, port) for choice in policies for rule in choice
    )


def _may_be_denied(policies: list[list[Rule | None]], peer: str, app: str, port: int) -> bool:
    """Return True if a policy may select ``app`` while no policy allows ``peer``."""
    silent = [
        [rule for rule in choice if rule is None or rule.target != app or not rule.names(peer, port)]
        for choice in policies
    ]
    selects = any(rule is not None and rule.target == app for choice in silent for rule in choice)
    return selects and all(silent)
