"""Recorded flows with DNS names and queries: their verdicts, and generated policies."""

import json

import pytest

from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.observed.comparison import compare
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.observed.flows import ObservedFlow, merge_flows
from cilia.model.policy.observed.lookups import DnsRules
from cilia.model.policy.observed.proof import Proposal, generate
from cilia.model.policy.observed.proposal import WorkloadFilter
from cilia.model.policy.observed.record import BadFlows, read_flows
from cilia.model.policy.observed.usage import count_rule_usage
from tests.unit.model.policy.explain.test_names import API, PLAIN_DNS, TO_API, TO_DB, dns_rule, egress
from tests.unit.model.policy.observed.record import DB, DNS, WEB, Json, flow, outside

SERVICE = "db.shop.svc.cluster.local"


def query(name: str, verdict: str = "allowed", **more: Json) -> Json:
    return flow(WEB, DNS, "53/UDP", verdict, egress=True, query=name, **more)


def connection(address: str, *names: str, verdict: str = "allowed", port: str = "443/TCP", **more: Json) -> Json:
    return flow(WEB, outside(address) | {"names": names} | more, port, verdict, egress=True)


CONNECTIONS = [flow(WEB, DNS, "53/UDP"), connection("192.0.2.1", API), connection("2001:db8::1", API)]
FLOWS = [*CONNECTIONS, query(API), query(f"{API}.shop.svc.cluster.local", is_nxdomain=True)]


def observe(flows: list[Json]) -> list[ObservedFlow]:
    return merge_flows(read_flows(json.dumps(flows), "flows"))


def judge(*documents: Json) -> FlowEvaluator:
    return FlowEvaluator(each.policy for each in parse_policies("\n---\n".join(map(json.dumps, documents))))


def propose(flows: list[Json], dns: DnsRules = DnsRules.RECORDED) -> Proposal:
    return generate(observe(flows), WorkloadFilter(), max_prefixes=16, dns=dns)


def rules_of(flows: list[Json], dns: DnsRules = DnsRules.RECORDED) -> Json:
    """Return the generated egress rules of web, after checking that no recorded verdict changes."""
    proposal = propose(flows, dns)
    assert proposal.proof.is_exact, proposal.proof
    difference = compare(observe(flows), None, judge(*proposal.policies))
    assert difference.newly_denied == difference.newly_allowed == ()
    return proposal.policies[-1]["spec"]["egress"]


def allowed_queries(rule: Json) -> list[str]:
    return [name for each in rule["toPorts"][0]["rules"]["dns"] for name in each.values()]


@pytest.mark.parametrize(
    ("rules", "denied"),
    [
        ([TO_API, dns_rule(API)], []),
        ([TO_API, dns_rule("b.test"), PLAIN_DNS], []),
        ([TO_API, PLAIN_DNS], ["192.0.2.1", "2001:db8::1"]),
        ([TO_API, PLAIN_DNS, dns_rule("*", TO_DB)], ["192.0.2.1", "2001:db8::1"]),
        ([TO_API, dns_rule("b.test"), TO_DB], ["192.0.2.1", "2001:db8::1", API]),
    ],
)
def test_recorded_fqdn_flow_is_allowed_only_with_dns_rule_for_clients_dns_server(
    rules: list[Json], denied: list[str]
) -> None:
    changes = compare(observe(FLOWS), None, judge(egress(*rules))).newly_denied
    assert [each.query or each.destination for each in changes] == denied


def test_fqdn_rules_count_as_used_without_recorded_dns_queries() -> None:
    policies = judge(egress(TO_API, dns_rule("*"), {"toFQDNs": [{"matchName": "b.test"}]}))
    assert [use.flows for use in count_rule_usage(policies, observe(CONNECTIONS))] == [2, 1, 0]


def test_generated_dns_rule_has_service_names_but_not_failed_search_domain_lookups() -> None:
    lookups, by_name = rules_of([*FLOWS, query(SERVICE, is_nxdomain=True)])
    assert allowed_queries(lookups) == [API, SERVICE]
    assert by_name == TO_API


def test_generated_policies_allow_dns_over_tcp_on_client_and_server() -> None:
    (over_tcp,) = observe([flow(WEB, DNS, "53/TCP")])
    assert judge(*propose(FLOWS).policies).evaluate_recorded(over_tcp).allowed


def test_generated_dns_rule_is_wildcard_if_requested_or_queries_are_unknown() -> None:
    for rules in (rules_of(FLOWS, DnsRules.ANY), rules_of(CONNECTIONS), rules_of([*FLOWS, query("*")])):
        assert allowed_queries(rules[0]) == ["*"]


def test_generated_fqdn_pattern_replaces_dns_names_that_it_matches() -> None:
    assert allowed_queries(rules_of([*FLOWS, query("*.example.test"), query(".")])[0]) == ["*.example.test", "."]


def test_cidr_rules_are_generated_where_fqdns_cannot_work() -> None:
    assert "192.0.2.1/32" in rules_of(CONNECTIONS[1:])[0]["toCIDR"], "no DNS server is known"
    assert "192.0.2.1/32" in rules_of(FLOWS, DnsRules.NONE)[1]["toCIDR"]
    assert rules_of([*FLOWS, connection("192.0.2.9", "a?b.test")])[1]["toCIDR"] == ["192.0.2.9/32"]
    assert rules_of([connection("192.0.2.1", API, has_more_addresses=True)])[0]["toEntities"] == ["world"]


def test_generated_policy_never_selects_dns_server_by_fqdn() -> None:
    lookups, _ = rules_of([connection("192.0.2.53", "dns.test", port="53/UDP"), connection("192.0.2.1", API)])
    assert lookups["toCIDR"] == ["192.0.2.53/32"]


def test_generated_policy_keeps_denied_fqdns_and_dns_queries_denied() -> None:
    shared = [connection("192.0.2.3", API, "b.test"), connection("192.0.2.4", "b.test", verdict="denied")]
    assert rules_of([*FLOWS, *shared])[1] == TO_API
    assert allowed_queries(rules_of([CONNECTIONS[0], query(SERVICE), query("b.test", "denied")])[0]) == [SERVICE]


def test_no_dns_rule_is_generated_for_workload_without_external_fqdns() -> None:
    assert "rules" not in str(rules_of([CONNECTIONS[0], query(SERVICE), flow(WEB, DB, "5432/TCP")]))


def test_generated_policy_check_reports_dns_queries_whose_verdict_changes() -> None:
    proof = propose([*FLOWS, query("a?b.invalid"), query("*.test"), query("b.test", "denied")]).proof
    assert ({each.query for each in proof.lost}, {each.query for each in proof.opened}) == ({"a?b.invalid"}, {"b.test"})


@pytest.mark.parametrize("row", [query("a\x1b.test"), connection("192.0.2.1", "*")])
def test_recorded_flow_with_invalid_dns_name_is_rejected(row: Json) -> None:
    with pytest.raises(BadFlows, match=r"flow 0: .* is not a DNS name"):
        observe([row])
