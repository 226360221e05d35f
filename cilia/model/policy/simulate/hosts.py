"""Gives the nodes of a described cluster their host policies."""

from cilia.contracts.node_labels import HOSTNAME_LABEL, OS_LABEL
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.explain.host_evaluation import RuleSelector
from cilia.model.policy.explain.hosts import Firewalls, NodeFirewall
from cilia.model.policy.simulate.description import Description


def describe_firewalls(description: Description, engine: Engine) -> Firewalls:
    """Return the firewalls that the nodes have once they have confirmed the engine's policies."""
    if not description.host_firewall:
        return Firewalls(otherwise="host policies are not evaluated, because the file lacks 'host_firewall: true'")
    selector = RuleSelector(engine.policies.values(), engine.mode, audit=engine.audit)
    labels = {each.name: {HOSTNAME_LABEL: each.name, OS_LABEL: "linux"} | each.labels for each in description.nodes}
    return Firewalls(True, {node: NodeFirewall(node, own, selector.select(own)) for node, own in labels.items()}.get)
