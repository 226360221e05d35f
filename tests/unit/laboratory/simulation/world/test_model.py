"""Tests the simulation's model of which flows may or must pass, against an exhaustive
enumeration.
"""

import json
from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from laboratory.simulation.world.model import OTHER_PORT, PORT, Model, Pod, Rule
from laboratory.simulation.world.register import Register

APPS = st.sampled_from("ab")
RULES = st.one_of(st.none(), st.builds(Rule, APPS, st.lists(APPS, max_size=2, unique=True).map(tuple)))
CHOICES = st.lists(st.lists(RULES, min_size=1, max_size=3), max_size=3)


def passes(rules: tuple[Rule | None, ...], peer: str, app: str, port: int) -> bool:
    selecting = [rule for rule in rules if rule is not None and rule.target == app]
    return not selecting or any(peer in rule.peers and port == PORT for rule in selecting)


@given(CHOICES, st.lists(APPS, min_size=1, max_size=2), APPS, st.sampled_from((PORT, OTHER_PORT)))
def test_it_agrees_with_all_choices(choices: list[list[Rule | None]], peers: list[str], app: str, port: int) -> None:
    model = Model(policies={str(number): Register([], choice) for number, choice in enumerate(choices)})
    source, destination = Pod("node1", Register([], list(peers))), Pod("node2", Register.of(app))
    found = [passes(rules, peer, app, port) for rules in product(*choices) for peer in peers]
    assert model.may_pass(source, destination, port) == any(found)
    assert model.must_pass(source, destination, port) == all(found)


def test_a_rule_is_read_and_written() -> None:
    rule = Rule.parse("a<b,c")
    assert rule == Rule("a", ("b", "c"))
    spec = json.loads(rule.document("p"))["spec"]
    assert [each["matchLabels"]["app"] for each in spec["ingress"][0]["fromEndpoints"]] == ["b", "c"]
    assert json.loads(Rule.parse("a<").document("p"))["spec"]["ingress"] == [{}]
