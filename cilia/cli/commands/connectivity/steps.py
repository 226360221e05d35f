"""Defines the steps of ``cilia connectivity test``: policies and their expected verdicts. No I/O.

A path is a source, a destination and a protocol. The first step has no policy. The second denies
some paths, and the third swaps the allowed and the denied paths. Each denied path has therefore
worked in the step before. As an exception, a node can always reach its own pods and external hosts.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from cilia.cli.commands.connectivity.paths import WEB_PORT, ProbePath, Role

_FIRST_POLICY: Final = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: server}
spec:
  endpointSelector: {matchLabels: {role: server}}
  ingress:
  - fromEndpoints: [{matchLabels: {role: client}}]
    toPorts: [{ports: [{port: "80", protocol: TCP}]}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: client}
spec:
  endpointSelector: {matchLabels: {role: client}}
  egress:
  - toEndpoints: [{}]
"""
_CHANGED_POLICY: Final = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: server}
spec:
  endpointSelector: {matchLabels: {role: server}}
  ingress:
  - fromEndpoints: [{matchLabels: {role: client}}]
    toPorts: [{ports: [{port: "8080", protocol: TCP}, {port: "53", protocol: UDP}]}]
  - fromEndpoints: [{matchLabels: {role: client}}]
    icmps: [{fields: [{family: IPv4, type: 8}, {family: IPv6, type: 128}]}]
  - fromEndpoints: [{matchLabels: {role: stranger}}]
  - fromEntities: [remote-node]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: client}
spec:
  endpointSelector: {matchLabels: {role: client}}
  egress:
  - toEntities: [all]
"""


@dataclass(frozen=True, slots=True)
class Step:
    """A step of the test: a policy, and a predicate for the paths that it should allow."""

    name: str
    policy: str
    """YAML documents without a namespace; empty for the step without policy."""
    passes: Callable[[ProbePath], bool]
    paths: tuple[ProbePath, ...] = ()
    """The step's own paths, instead of the network paths."""


def _first_policy_allows(path: ProbePath) -> bool:
    match path.source.role, path.destination.role:
        case Role.CLIENT, Role.SERVER:
            return bool(path.via) or (path.protocol, path.port) == WEB_PORT
        case Role.NODE, Role.SERVER:
            return path.source.node == path.destination.node
        case Role.NODE, Role.WORLD:
            return True
        case _:
            return False


def _changed_policy_allows(path: ProbePath) -> bool:
    return path.source.role is Role.NODE or not _first_policy_allows(path)


STEPS: Final = (
    Step("without policy", "", lambda _: True),
    Step("under policy", _FIRST_POLICY, _first_policy_allows),
    Step("after a change of policy", _CHANGED_POLICY, _changed_policy_allows),
)
