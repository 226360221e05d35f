"""The denials that gateways enforce agree with the verdicts of `policy explain`."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from cilia.contracts.explanations import VerdictReason
from cilia.contracts.networks import is_network_key
from cilia.model.policy.engine.explicit_denials import Destination, DestinationIndex, deciding_specs, is_denied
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


@pytest.mark.parametrize("seed", range(3))
def test_index_denies_exactly_what_a_deny_rule_outside_the_baseline_decides(seed):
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
            specs = deciding_specs(engine, client.peer)
            denied = index.find_denied(specs)
            for place, destination in enumerate(destinations):
                assert bool(denied >> place & 1) == is_denied(specs, destination)
                server = replace(FlowEnd("", destination.peer, False), ip_version=destination.ip_version)
                verdict = evaluator.evaluate_side(client, server, Packet(*destination[1:3]), egress=True)
                is_masked = any(is_network_key(each.policy) for each in verdict.rules)
                if not is_masked and verdict.because is not VerdictReason.PROHIBITED:  # these come before all rules
                    assert is_denied(specs, destination) == is_explicit(engine, verdict), (destination, verdict)
                    verdicts[is_explicit(engine, verdict)] += 1
    assert min(verdicts[True], verdicts[False]) > 100
