"""Tests the simulation's model of which flows may or must pass, against an exhaustive
enumeration.
"""

import json
from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from laboratory.simulation.world.model import Model, Pod
from laboratory.simulation.world.register import Register
from laboratory.simulation.world.rules import OTHER_PORT, PORT, Rule

APPS = st.sampled_from("ab")
RULES = st.one_of(
    st.none(),
    st.builds(
        Rule, APPS, st.lists(APPS, max_size=2, unique=True).map(tuple), st.booleans(), st.sampled_from(("", "cluster"))
    ),
)
CHOICES = st.lists(st.lists(RULES, min_size=1, max_size=3), max_size=3)


def passes(rules: tuple[Rule | None, ...], peer: str, app: str, port: int, *, egress: bool) -> bool:
    selecting = [rule for rule in rules if rule is not None and (rule.target, rule.egress) == (app, egress)]
    if any(rule.entity and peer in rule.peers for rule in selecting):
        return False
    return not selecting or any(rule.entity or (peer in rule.peers and port == PORT) for rule in selecting)


@given(CHOICES, st.lists(APPS, min_size=1, max_size=2), APPS, st.sampled_from((PORT, OTHER_PORT)))
def test_simulation_model_of_allowed_flows_matches_exhaustive_enumeration(
    choices: list[list[Rule | None]], peers: list[str], app: str, port: int
) -> None:
    model = Model(policies={str(number): Register([], choice) for number, choice in enumerate(choices)})
    source, destination = Pod("node1", Register([], list(peers))), Pod("node2", Register.of(app))
    leaves = [passes(rules, app, peer, port, egress=True) for rules in product(*choices) for peer in peers]
    enters = [passes(rules, peer, app, port, egress=False) for rules in product(*choices) for peer in peers]
    both = [
        passes(rules, app, one, port, egress=True) and passes(rules, other, app, port, egress=False)
        for rules in product(*choices)
        for one, other in product(peers, peers)
    ]
    assert model.may_pass(source, destination, port) == any(both)
    assert model.must_pass(source, destination, port) == all(leaves + enters)


def test_simulation_model_forbids_a_flow_whose_denial_moves_to_its_other_end() -> None:
    versions = [Rule.parse("a>cluster-b+b<all-"), Rule.parse("a>all-+b<cluster-a")]
    model = Model(policies={"moving": Register([], list(versions))})
    client, server = Pod("node1", Register.of("a")), Pod("node2", Register.of("b"))
    assert not model.may_pass(client, server, PORT)
    assert model.must_pass(server, client, PORT)


def test_simulation_rule_shorthand_is_rendered_as_network_policy() -> None:
    rule = Rule.parse("a<b,c")
    assert rule == Rule("a", ("b", "c"))
    (spec,) = json.loads(rule.document("p"))["specs"]
    assert [each["matchLabels"]["app"] for each in spec["ingress"][0]["fromEndpoints"]] == ["b", "c"]
    assert json.loads(Rule.parse("a<").document("p"))["specs"][0]["ingress"] == [{}]


def test_simulation_deny_rule_is_rendered_with_rule_allowing_cluster_traffic() -> None:
    spec = Rule.parse("a>cluster-d").spec()
    assert spec["egress"] == [{"toEntities": ["cluster"]}]
    assert spec["egressDeny"] == [{"toEndpoints": [{"matchLabels": {"app": "d"}}]}]


def test_simulated_etcd_restore_can_undo_applied_policy_but_not_file_synced_one() -> None:
    rule = Rule.parse("a<b")
    model = Model(policies={"applied": Register.of(rule), "watched": Register.of(rule)}, files={"watched"})
    model.restore({})
    assert [each.in_force() for each in model.policies.values()] == [[rule, None], [rule]]
