"""The BPF programs enforce many patterns that have several stars in one label."""

import pytest

from cilia.model.dns import automaton
from laboratory.datapath.rig import WORLD, Pod
from laboratory.dns.scene import dns_rule, to_fqdns
from tests.bpf.dns.test_listeners import envoy, rule

__all__ = ["envoy"]

WORDS = ["s3", "ecr", "sts", "sqs", "sns", "kms", "logs", "ec2", "rds", "dynamodb", "lambda", "ssm"]


@pytest.fixture(autouse=True)
def _divide_early(monkeypatch):
    monkeypatch.setattr(automaton, "MAX_STATES", 2000)


@pytest.mark.parametrize("form", ["*{0}*.cloud.test", "{0}.*{0}*.cloud.test"], ids=["one part", "several parts"])
def test_each_wildcard_pattern_allows_only_matching_dns_names(scene, form):
    patterns = [form.format(word) for word in WORDS]
    names = [form.format(word).replace("*", "x") for word in (*WORDS, "iam")]
    expected = [True] * len(WORDS) + [False]
    scene.enforce(dns_rule(*patterns))
    assert list(map(scene.may_ask, names)) == expected
    scene.enforce(dns_rule("*"), to_fqdns(*patterns), to_fqdns("next.test", port=0, bits=0))
    for number, name in enumerate([*names, "next.test"]):
        scene.learn(name, number)
    assert [scene.connects(number) for number in range(len(names) + 1)] == [*expected, True]


def test_dns_name_gets_http_rules_from_all_matching_wildcard_patterns(scene, envoy):
    rules = [rule(f"/{word}", f"*{word}*.cloud.test") for word in WORDS]
    scene.enforce(dns_rule("*"), envoy.entries(*rules, rule("/all", "*.cloud.test")))
    for number, word in enumerate(WORDS):
        scene.learn(f"s3-{word}.cloud.test", number)
        assert set(envoy.accept(scene.client, Pod(scene.address(number), WORLD))) == {"/s3", f"/{word}", "/all"}
