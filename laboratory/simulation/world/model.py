"""Model of a cluster: pods of apps, and policies that name apps. Pure, and simple on purpose.

A policy selects the pods of one app, which then hear the apps that any policy of theirs names, on
port 80, and nobody else. Where requests are under way a thing may be any of several; a flow may
pass if some choice lets it, and must pass if every choice does.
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
    """A policy: who may talk to the pods of ``target``."""

    target: str
    peers: tuple[str, ...]

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read ``a<b,c``."""
        target, _, peers = text.partition("<")
        return cls(target, tuple(filter(None, peers.split(","))))

    def names(self, peer: str, port: int) -> bool:
        """Tell whether it lets an app talk to a port of its pods."""
        return port == PORT and peer in self.peers

    def document(self, name: str) -> str:
        """Return it as a user writes it; a rule that names nobody lets nobody in."""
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
    """A service, named ``s1`` and so on, of the pods of an app; its port tells name and app."""

    app: str
    is_local: bool

    @classmethod
    def at(cls, port: int, *, is_local: bool) -> tuple[str, Self]:
        """Return name and service of a port."""
        return f"s{port // 1000}", cls(chr(port % 1000), is_local)

    def port(self, name: str) -> int:
        """Return its port under a name."""
        return int(name.removeprefix("s")) * 1000 + ord(self.app)

    def document(self, name: str) -> str:
        """Return it as a user writes it."""
        spec = {
            "selector": {"app": self.app},
            "ports": [{"port": self.port(name), "targetPort": PORT}],
            "internalTrafficPolicy": "Local" if self.is_local else "Cluster",
        }
        return json.dumps({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})


@dataclass(slots=True)
class Pod:
    """A pod, as who asked for it knows it."""

    node: str
    app: Register[str]
    address: str = ""
    """Empty until its creation was answered."""
    is_known: bool = False
    """Its caller was told that all nodes know it, and no node lagged behind."""
    is_outside: bool = False
    """Its node was removed since it began: whoever waits for a policy doesn't wait for that."""
    is_going: bool = False
    """Somebody asked for its end."""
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
        """Return what each policy and service may be in etcd."""
        return {name: each.stored() for name, each in (self.policies | self.services).items()}

    def restore(self, stored: Mapping[str, list[Any]]) -> None:
        """Go back to what :meth:`stored` gave once."""
        self.policies = {name: each.restored(stored.get(name, [None])) for name, each in self.policies.items()}
        self.services = {name: each.restored(stored.get(name, [None])) for name, each in self.services.items()}

    def policy(self, name: str) -> Register[Rule | None]:
        """Return the register of a policy, which isn't there at first."""
        return self.policies.setdefault(name, Register.of(None))

    def is_settled(self) -> bool:
        """Tell whether each policy is the same everywhere. A node that lags behind may have one in
        force that lets a pod's app in, and not know the identity of its first pod.
        """
        return all(len(each.in_force()) == 1 for each in self.policies.values())

    def may_pass(self, source: Pod, destination: Pod, port: int) -> bool:
        """Tell whether some choice of what is possible lets a flow pass."""
        policies = [each.in_force() for each in self.policies.values()]
        return any(_may_pass(policies, *ends, port) for ends in _ends(source, destination))

    def must_pass(self, source: Pod, destination: Pod, port: int) -> bool:
        """Tell whether every choice lets it."""
        policies = [each.in_force() for each in self.policies.values()]
        return not any(_may_be_denied(policies, *ends, port) for ends in _ends(source, destination))


def _ends(source: Pod, destination: Pod) -> Iterable[tuple[str, str]]:
    return product(source.app.in_force(), destination.app.in_force())


def _may_pass(policies: list[list[Rule | None]], peer: str, app: str, port: int) -> bool:
    """Tell whether nobody may select the app, or somebody may let the peer in."""
    return all(any(rule is None or rule.target != app for rule in choice) for choice in policies) or any(
        rule is not None and rule.target == app and rule.names(peer, port) for choice in policies for rule in choice
    )


def _may_be_denied(policies: list[list[Rule | None]], peer: str, app: str, port: int) -> bool:
    """Tell whether somebody may select the app while nobody lets the peer in."""
    silent = [
        [rule for rule in choice if rule is None or rule.target != app or not rule.names(peer, port)]
        for choice in policies
    ]
    selects = any(rule is not None and rule.target == app for choice in silent for rule in choice)
    return selects and all(silent)
