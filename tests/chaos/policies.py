"""Writes the policy of a chaos group's server, and recognises it in etcd."""

import json
from typing import Final

from tests.chaos.world import Role, Rule

NAMESPACE: Final = "chaos"


def policy_text(group: int, rule: Rule) -> str:
    """Return a policy that applies a rule to both directions of a server or its foes."""
    server, foes = {"server": f"group-{group}"}, {"client": f"group-{group}", "role": Role.FOE}
    spec: dict[str, object] = {"endpointSelector": {"matchLabels": foes if rule is Rule.FOES_KEEP_AWAY else server}}
    for direction, side in (("ingress", "from"), ("egress", "to")):
        if rule is Rule.ALL_BUT_FOES:
            spec[direction] = [{f"{side}Entities": ["cluster"]}]
            spec[f"{direction}Deny"] = [{f"{side}Endpoints": [{"matchLabels": {"role": Role.FOE}}]}]
        elif rule is Rule.FOES_KEEP_AWAY:
            spec[direction] = [{f"{side}Entities": ["all"]}]
            spec[f"{direction}Deny"] = [{f"{side}Endpoints": [{"matchLabels": server}]}]
        else:
            spec[direction] = [{f"{side}Endpoints": [{"matchLabels": {"role": rule}}]}]
    metadata = {"name": f"group-{group}", "namespace": NAMESPACE}
    return json.dumps({"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": metadata, "spec": spec})


def rule_of(text: str) -> Rule:
    """Return the rule of a policy that :func:`policy_text` wrote."""
    spec = json.loads(text)["spec"]
    if "client" in spec["endpointSelector"]["matchLabels"]:
        return Rule.FOES_KEEP_AWAY
    if "ingressDeny" in spec:
        return Rule.ALL_BUT_FOES
    return Rule(spec["ingress"][0]["fromEndpoints"][0]["matchLabels"]["role"])
