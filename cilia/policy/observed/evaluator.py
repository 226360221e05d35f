"""Evaluates recorded flows against a set of current or proposed policies."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import starmap

from cilia.contracts.explanations import RulePath, VerdictReason
from cilia.contracts.flows import RecordedPeer
from cilia.contracts.service_parts import ServicePart
from cilia.policy.engine.engine import Engine
from cilia.policy.engine.events import PolicyPut, ServiceChanged
from cilia.policy.engine.options import Options
from cilia.policy.engine.rules import Policy
from cilia.policy.explain.clauses import Clause
from cilia.policy.explain.evaluation import Evaluation, Evaluator, SideVerdict
from cilia.policy.explain.packet import Packet
from cilia.policy.observed.flow_ends import RecordedEnds
from cilia.policy.observed.flows import ObservedFlow, Resolvers


class FlowEvaluator:
    """Evaluates recorded flows against one set of policies and the Services that they refer to."""

    def __init__(
        self,
        policies: Iterable[Policy],
        options: Options | None = None,
        services: Mapping[str, ServicePart] | None = None,
    ) -> None:
        engine = Engine(options)
        engine.apply([*starmap(ServiceChanged, (services or {}).items()), *map(PolicyPut, policies)])
        self._evaluator = Evaluator(engine)
        self._ends = RecordedEnds(engine)

    @property
    def rules(self) -> Iterable[RulePath]:
        """Every rule that can match something."""
        return self._evaluator.rules

    @property
    def clauses(self) -> Iterable[Clause]:
        """Every clause of the HTTP and TLS rules."""
        return self._evaluator.clauses

    def evaluate(
        self, source: RecordedPeer, destination: RecordedPeer, packet: Packet, *, resolvers: Resolvers = ()
    ) -> Evaluation:
        """Return the verdict on a flow. A query has only an egress verdict, as in the record.

        Raises:
            BadFlows: The source or the destination is invalid.
        """
        client, server = self._ends.find(source), self._ends.find(destination)
        if resolvers:
            client = replace(client, resolvers=tuple((self._ends.find(end), port) for end, port in resolvers))
        evaluated = self._evaluator.evaluate(client, server, packet)
        return evaluated._replace(ingress=SideVerdict(True, VerdictReason.NOT_ENFORCED)) if packet.query else evaluated

    def evaluate_recorded(self, flow: ObservedFlow) -> Evaluation:
        """Return the verdict on a flow that was recorded."""
        return self.evaluate(flow.source, flow.destination, flow.packet, resolvers=flow.resolvers)
