"""Explains policy verdicts from a snapshot of the cluster's policies, identities and endpoints."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from cilia.contracts.explanations import Explained, ExplainFlow, RulePath
from cilia.contracts.identities import is_remote_node
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.labels import Label, canonical
from cilia.contracts.node_addresses import AddressLabels
from cilia.contracts.tables import Endpoint, EndpointKey, IdentityRow, Node, PolicyObject, PrefixRow
from cilia.manifests.errors import PolicyError
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import Event, IdentityPut, PolicyPut
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.rules import ALL_PEERS, Policy
from cilia.model.policy.explain.explanation import explain_flow
from cilia.model.policy.explain.hosts import Firewalls, explain_with_hosts
from cilia.model.policy.language.parse import decode_object
from cilia.model.policy.stored.directory import ClusterDirectory
from cilia.model.policy.stored.identity_endpoints import EndpointEvent, IdentityEndpoints
from cilia.model.policy.stored.policies import put_policy


class ServicesUnknown(PolicyError):
    """A verdict depends on Services, which a :class:`StoredState` does not include."""

    def __init__(self, rule: RulePath) -> None:
        super().__init__(
            f"cannot compute the past verdict: the policy rule {rule.policy} {rule.rule} uses toServices, "
            "and Cilia does not record which Services existed at that time"
        )


class StoredState(NamedTuple):
    """Tables that verdicts depend on."""

    policies: Mapping[str, PolicyObject]
    identities: Mapping[Identity, IdentityRow]
    endpoints: Mapping[EndpointKey, Endpoint]
    nodes: Mapping[NodeName, Node]
    prefixes: Mapping[str, PrefixRow] = {}

    def explain(self, request: ExplainFlow, options: Options) -> Explained:
        """Explain a flow with a new engine that is loaded from this state.

        Raises:
            PolicyError: An end of the flow or its port is unknown, or the verdict depends on
                Services.
        """
        engine = Engine(options)
        engine.apply(self._engine_events())
        addresses = {
            prefix: AddressLabels(*(canonical(engine.labels.get(each, ())) for each in (row.identity, row.host)))
            for prefix, row in self.prefixes.items()
            if row.is_api_server or is_remote_node(row.identity)
        }
        directory = ClusterDirectory(
            self.endpoints.values(), [*self.nodes.values()], engine.labels, options.cluster, addresses=addresses
        )
        unknown = Firewalls(otherwise="host policies are not evaluated, because a node's past rules are not recorded")
        explained = explain_with_hosts(engine, request, directory, unknown)
        passes = _is_allowed(explained)
        if naming := [policy for policy in engine.policies.values() if policy.services]:
            engine.apply([PolicyPut(_with_any_backend(policy, deny=passes)) for policy in naming])
            otherwise = explain_flow(engine, request, directory)
            if _is_allowed(otherwise) != passes:
                raise ServicesUnknown(otherwise.egress.rules[0])
        return explained

    def _engine_events(self) -> Iterator[Event]:
        yield from (put_policy(key, row, decode_object) for key, row in self.policies.items())
        for identity, row in self.identities.items():
            yield IdentityPut(identity, frozenset(map(Label.parse, row.labels)))
        yield from IdentityEndpoints().take([EndpointEvent(*each) for each in self.endpoints.items()])


def _is_allowed(explained: Explained) -> bool:
    return explained.egress.allowed and not explained.egress.audited


def _with_any_backend(policy: Policy, *, deny: bool) -> Policy:
    """Return a policy in which ``toServices`` matches every peer, in its deny or its allow
    rules.
    """
    return policy.with_rules(
        lambda rule: replace(rule, peers=(ALL_PEERS,), services=()) if rule.services and rule.deny == deny else rule
    )
