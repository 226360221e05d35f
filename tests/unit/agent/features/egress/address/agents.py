"""Opens the subsystem of floating addresses with given policies."""

from types import SimpleNamespace
from unittest.mock import MagicMock

from cilia.contracts.egress import EgressPolicy, GatewayGroup, GatewayNode
from cilia.runtime.concurrency.notify import Signal
from services.agent.features.egress.address.subsystem import FloatingAddresses
from services.agent.features.egress.policies import EgressReport
from services.agent.features.l2.claims import KernelClaims

GROUP = 7


class Agent:
    """A gateway of a group of the nodes n1 and n2."""

    def __init__(self, node, announce, addresses, *, kernel=None, bgp=None, claims=None):
        self._announce, self._addresses = announce, addresses
        self._policies = SimpleNamespace(changed=Signal(), reporting=Signal())
        self.set_policy()
        self.subsystem = FloatingAddresses(
            "test",
            kernel or MagicMock(),
            self._policies,
            bgp=bgp or MagicMock(),
            log=MagicMock(node=node),
            claims=KernelClaims(lambda: claims),
        )

    def set_policy(self, drained="", **labels):
        nodes = tuple(GatewayNode(name, "", name == drained) for name in ("n1", "n2"))
        group = GatewayGroup(GROUP, nodes, *self._addresses, announce=self._announce)
        self._policies.policies = {"partner": EgressPolicy("partner", groups=(group,), labels=labels)}
        self._policies.changed.emit()

    def report(self):
        self._policies.reporting.emit(report := EgressReport())
        return report

    def problem(self):
        return self.report().unannounced.get(GROUP, "")
