"""The denials that gateways enforce agree with the verdicts of `policy explain`."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from cilia.contracts.explanations import VerdictReason
from cilia.contracts.networks import is_network_key
from cilia.model.policy.engine.gateway_egress import Destination, DestinationIndex, egress_rules, find_access
from cilia.model.policy.engine.rules import Tier
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.flow_ends import FlowEnd
from cilia.model.policy.explain.packet import Packet
from tests.property.test_tiers import draw_cluster, parties_of
from tests.property.tier_model import PORTS


def is_explicit(engine, verdict):
    specs = ((path, spec) for path in verdict.rules for spec in engine.policy(path.policy).specs)
    rules = (
        rule for path, spec in specs if spec.tier is not Tier.BASELINE for rule in spec.rules if rule.path == path.rule
    )
    return not verdict.allowed and any(each.deny or each.action for each in rules)


def has_conditions(rules):
    return any(
        rule.layer7 or rule.dns or rule.requires_authentication for each in rules.specs for rule in each.spec.rules
    )


@pytest.mark.parametrize("seed", range(3))
def test_index_agrees_with_explain_on_explicit_denials_and_on_the_whole_verdict(seed):
    pick, verdicts = Random(seed), Counter()
    for _ in range(8):
        world = draw_cluster(pick)
        engine, parties = world.engine, [*parties_of(world)]
        servers = [each for each in parties if not (each.names or each.peer.is_unknown or each.kind == "host")]
        destinations = [
            Destination(each.peer, protocol, port, pick.choice((4, 6)) if each.kind == "pod" else 4)
            for each in servers
            for protocol in (6, 17)
            for port in (*PORTS, *(named.port for named in each.peer.ports))
        ]
        index, evaluator = DestinationIndex(engine, destinations), Evaluator(engine)
        for client in (FlowEnd("", each.peer, True) for each in parties[:3]):
            rules = egress_rules(engine, client.peer)
            masks = index.find_access(rules)
            for place, destination in enumerate(destinations):
                access = find_access(rules, destination)
                assert tuple(each >> place & 1 for each in masks) == access
                server = replace(FlowEnd("", destination.peer, False), ip_version=destination.ip_version)
                verdict = evaluator.evaluate_side(client, server, Packet(*destination[1:3]), egress=True)
                is_masked = any(is_network_key(each.policy) for each in verdict.rules)
                if is_masked or verdict.because is VerdictReason.PROHIBITED:  # these come before all rules
                    continue
                assert access.denied == is_explicit(engine, verdict), (destination, verdict)
                assert access.allowed <= verdict.allowed <= access.connects, (destination, verdict)
                if not has_conditions(rules):
                    assert access.allowed == verdict.allowed == access.connects, (destination, verdict)
                verdicts[access.denied, access.allowed] += 1
    assert min(verdicts[0, 0], verdicts[0, 1], verdicts[1, 0]) > 100
