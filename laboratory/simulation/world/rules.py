"""The policies of a simulation: their short text form, their manifests and their meaning."""

import json
import re
from collections.abc import Set
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache
from typing import Final, Self

PORT: Final = 80
OTHER_PORT: Final = 81
WORLD_PORT: Final = 443
"""No flow uses it. Its rule only adds rows to the prefixes table, as real policies do."""
DIRECTIONS: Final = {False: ("ingress", "from"), True: ("egress", "to")}


class Effect(IntEnum):
    """The effect of a policy on one end of a flow. Among several policies, the highest wins."""

    NONE = 0
    ISOLATES = 1
    ALLOWS = 2
    DENIES = 3


@dataclass(frozen=True, slots=True)
class Rule:
    """A policy for one direction of the app ``target``.

    Without an ``entity``, it allows the apps in ``peers`` on port 80. With one, such as
    ``cluster``, it allows that entity and denies the apps in ``peers``, both on all ports.

    Attributes:
        also: A further rule of the same policy, so that one change can affect both ends of a flow.
    """

    target: str
    peers: tuple[str, ...]
    egress: bool = False
    entity: str = ""
    also: "Rule | None" = None

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read ``a<b,c`` for ingress, ``a>b,c`` for egress, or ``a<cluster-b,c`` for a denial.

        A ``+`` joins the rules of one policy.
        """
        first, _, others = text.partition("+")
        target, arrow, rest = re.split("([<>])", first)
        entity, _, peers = rest.rpartition("-")
        return cls(
            target, tuple(filter(None, peers.split(","))), arrow == ">", entity, cls.parse(others) if others else None
        )

    def effect(self, app: str, peer: str, port: int, *, egress: bool) -> Effect:
        """Return the policy's effect on a flow between a pod of ``app`` and a pod of ``peer``."""
        other = self.also.effect(app, peer, port, egress=egress) if self.also else Effect.NONE
        return max(self._own_effect(app, peer, port, egress=egress), other)

    def _own_effect(self, app: str, peer: str, port: int, *, egress: bool) -> Effect:
        if (app, egress) != (self.target, self.egress):
            return Effect.NONE
        if self.entity:
            return Effect.DENIES if peer in self.peers else Effect.ALLOWS
        return Effect.ALLOWS if port == PORT and peer in self.peers else Effect.ISOLATES

    def specs(self) -> list[dict[str, object]]:
        """Return the ``specs`` of the policy's manifest."""
        return [self.spec(), *(self.also.specs() if self.also else ())]

    def spec(self) -> dict[str, object]:
        """Return the first rule's spec."""
        direction, side = DIRECTIONS[self.egress]
        spec: dict[str, object] = {"endpointSelector": {"matchLabels": {"app": self.target}}}
        peers = {f"{side}Endpoints": [{"matchLabels": {"app": peer}} for peer in self.peers]}
        if self.entity:
            spec[direction] = [{f"{side}Entities": [self.entity]}]
            return spec | ({f"{direction}Deny": [peers]} if self.peers else {})
        ports = [{"ports": [{"port": str(PORT), "protocol": "TCP"}]}]
        world = {f"{side}CIDRSet": [{"cidr": "0.0.0.0/0", "except": ["169.254.169.254/32"]}]}
        world_rule = world | {"toPorts": [{"ports": [{"port": str(WORLD_PORT), "protocol": "TCP"}]}]}
        return spec | {direction: [{**peers, "toPorts": ports}, world_rule] if self.peers else [{}]}

    def document(self, name: str) -> str:
        """Return the policy's manifest."""
        head = {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": name}}
        return json.dumps({**head, "specs": self.specs()})


End = tuple[str, str, bool]
"""One end of a flow: its app, its peer's app, and True for the sender's end."""


@lru_cache(1024)
def verdicts(policies: tuple[tuple[Rule | None, ...], ...], ends: tuple[End, ...], port: int) -> Set[tuple[bool, ...]]:
    """Return the verdicts of some ends under each combination of the policies' versions."""
    nothing = (Effect.NONE,) * len(ends)
    combined = {nothing}
    for versions in policies:
        effects = {
            tuple(rule.effect(app, peer, port, egress=egress) for app, peer, egress in ends) if rule else nothing
            for rule in versions
        }
        combined = {tuple(map(max, one, other)) for one in combined for other in effects}
    return {tuple(effect in (Effect.NONE, Effect.ALLOWS) for effect in each) for each in combined}
