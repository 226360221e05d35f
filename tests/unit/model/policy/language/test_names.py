"""Tests that DNS and ``toFQDNs`` rules that cannot work are left unenforced or cause a warning."""

from dataclasses import replace

import pytest
import yaml

from cilia.manifests.errors import NotEnforced
from cilia.model.policy.engine.events import PolicyPut
from cilia.model.policy.language.name_warnings import DNS_RULE, missing_dns_rules, stored_policy_warnings
from cilia.model.policy.language.parse import CNP, parse_policies
from cilia.model.policy.language.warnings import policy_warnings
from cilia.model.policy.stored.policies import node_criteria_of, stored_prefixes
from tests.unit.model.policy.mesh import DB, Json, meshed
from tests.unit.model.policy.names import ANY_LOOKUP, dns, fqdns, listed, policy, row


@pytest.mark.parametrize(
    ("rule", "reason"),
    [
        ({"toEntities": ["all"], "toPorts": [{"rules": {"dns": listed("*")}}]}, "without ports"),
        ({"toEntities": ["all"], "toPorts": [{"rules": {}}]}, "without ports"),
        ({"toPorts": [dns("*", protocol="SCTP")]}, "UDP and TCP only"),
        (fqdns("a") | ANY_LOOKUP, "selects the DNS server"),
        (ANY_LOOKUP | {"authentication": {"mode": "required"}}, "together with toFQDNs or a DNS rule"),
    ],
)
def test_unenforceable_dns_or_fqdn_rule_is_rejected_or_allows_nothing_if_stored(rule: Json, reason: str) -> None:
    with pytest.raises(NotEnforced, match=reason):
        parse_policies(row(rule).document)
    entries = meshed("", PolicyPut(policy(rule))).map_state(DB)
    assert {entry.deny for key, entry in entries.items() if key.egress} == (
        {True} if "authentication" in rule else set()
    )


@pytest.mark.parametrize("rules", [{}, {"dns": []}])
def test_empty_dns_rules_are_l4_allow_with_warning(rules: Json) -> None:
    rule = {"toPorts": [dns(protocol="TCP") | {"rules": rules}]}
    assert policy(rule) == policy({"toPorts": [dns(protocol="TCP")]})
    assert "restricts nothing" in policy_warnings(CNP, row(rule).document)[0]


@pytest.mark.parametrize(
    ("rule", "words"),
    [
        (fqdns(".a.test"), "write **.a.test"),
        ({"toPorts": [dns("a..test")]}, "dns[0].matchPattern: 'a..test' never matches"),
        (fqdns("a" * 64), "each label at most 63"),
        (fqdns("a." * 127 + "a"), "253 characters"),
        (fqdns("192.0.2.1"), "use toCIDR"),
        (fqdns("a") | {"toPorts": [dns(port="https")]}, "use its number"),
    ],
)
def test_fqdn_that_can_never_match_causes_one_policy_warning(rule: Json, words: str) -> None:
    (warning,) = policy_warnings(CNP, row(rule, fqdns("*", ".", "**.a.test.", "a" * 63 + "*")).document)
    assert words in warning


def test_missing_dns_rule_warning_is_cleared_by_dns_rule_but_not_l4_rule() -> None:
    (warning,) = missing_dns_rules([policy(fqdns("a"), {"toPorts": [dns()]})]).values()
    assert warning.endswith(DNS_RULE)
    assert not missing_dns_rules([policy(fqdns("a"), yaml.safe_load(DNS_RULE))])


@pytest.mark.parametrize(
    ("other", "is_shadow", "warns"),
    [
        ({"subject": ""}, False, False),
        ({}, True, True),
        ({"subject": "web"}, False, True),
        ({"namespace": "y"}, False, True),
    ],
)
def test_dns_rule_in_other_policy_enables_tofqdns_only_for_pods_it_selects(
    other: Json, is_shadow: bool, warns: bool
) -> None:
    own, supplier = policy(fqdns("a")), replace(policy(ANY_LOOKUP, name="dns", **other), shadow=is_shadow)
    engine = meshed("", PolicyPut(own), PolicyPut(supplier))
    assert bool(missing_dns_rules([own, supplier])) == warns
    assert bool(missing_dns_rules([own], engine)) == warns
    assert bool(stored_policy_warnings(engine, own.key)) == warns
    assert missing_dns_rules([own], engine, removed={supplier.key})


def test_cidrs_of_dns_rule_are_found_even_if_stored_policy_metadata_omits_them() -> None:
    stored = row({"toCIDRSet": [{"cidr": "192.0.2.0/24", "except": ["192.0.2.1/32"]}], **ANY_LOOKUP})
    assert stored_prefixes(stored) == ("192.0.2.0/24", "192.0.2.1/32")
    assert len(node_criteria_of(stored)) == 2
