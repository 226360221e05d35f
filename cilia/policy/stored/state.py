"""Rows of one moment, and the verdicts that they give."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from cilia.contracts.explanations import Explained, ExplainFlow
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.labels import Label
from cilia.contracts.tables import Endpoint, EndpointKey, IdentityRow, Node, PolicyObject
from cilia.policy.engine.engine import Engine
from cilia.policy.engine.events import Event, IdentityPut
from cilia.policy.engine.options import Options
from cilia.policy.explain.explanation import explain_flow
from cilia.policy.language.parse import decode_object
from cilia.policy.stored.directory import ClusterDirectory
from cilia.policy.stored.identity_endpoints import EndpointEvent, IdentityEndpoints
from cilia.policy.stored.policies import put_policy


class StoredState(NamedTuple):
    """Tables that verdicts depend on."""

    policies: Mapping[str, PolicyObject]
    identities: Mapping[Identity, IdentityRow]
    endpoints: Mapping[EndpointKey, Endpoint]
    nodes: Mapping[NodeName, Node]

    def explain(self, request: ExplainFlow, options: Options) -> Explained:
        """Explain a flow by an engine that is made for it.

        Raises:
            PolicyError: An end or the port is unknown.
        """
        engine = Engine(options)
        engine.apply(self._events())
        directory = ClusterDirectory(self.endpoints.values(), [*self.nodes.values()], engine.labels)
        return explain_flow(engine, request, directory)

    def _events(self) -> Iterator[Event]:
        yield from (put_policy(key, row, decode_object) for key, row in self.policies.items())
        for identity, row in self.identities.items():
            yield IdentityPut(identity, frozenset(map(Label.parse, row.labels)))
        yield from IdentityEndpoints().take([EndpointEvent(*each) for each in self.endpoints.items()])
