"""``cilia fqdn list``, and DNS names in the policy commands."""

import json
import time

import pytest
from msgspec.structs import replace

from cilia.contracts.agent import EndpointPolicy, PolicyRule
from cilia.contracts.fqdn import FqdnPage, FqdnRecord, ListFqdns
from cilia.contracts.ids import EndpointId, Identity
from cilia.model.policy.explain.explanation import explain_flow
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.cli.commands.samples import ENDPOINTS, NODES
from tests.unit.model.policy.explain.test_names import API, PLAIN_DNS, TO_API, cluster_with, dns_rule, egress

CALL = "node.node1.fqdn-list"
RECORD = FqdnRecord("node1", "shop/web", API, "192.0.2.1", 30, 1, time.time_ns() + 300_000 * 10**9, False, True)
UNTRUSTED = replace(RECORD, counts_for_policy=False)
EXPIRED = replace(UNTRUSTED, is_expired=True, expires_ns=10**18)
DESCRIBED = cluster_with(egress(TO_API, dns_rule("*"), egressDeny=[{"toCIDR": ["203.0.113.0/24"]}]))


@pytest.fixture(autouse=True)
def tables(cluster: FakeCluster) -> None:
    cluster.tables = {"nodes": NODES, "endpoints": ENDPOINTS}


def test_fqdn_list_reads_all_pages_despite_one_unresponsive_node(cluster: FakeCluster) -> None:
    cluster.answers[CALL] = [FqdnPage((RECORD,), (7, 1)), FqdnPage((), (7, 2)), FqdnPage((UNTRUSTED, EXPIRED))]
    run = cluster.run("fqdn", "list", "--expired")
    assert run.table[1] == [API, "192.0.2.1", "shop/web", "node1", "30s", "in 3d", "yes"]
    assert [row[-1] for row in run.table[2:]] == ["no: no DNS rule", "no: expired"]
    assert run.code == 3
    assert "failed to list the DNS names that pods on node2" in run.err


def test_cilium_style_fqdn_command_applies_filters_and_limit(cluster: FakeCluster) -> None:
    cluster.answers[CALL] = FqdnPage((RECORD, RECORD), (7, 1))
    run = cluster.run("fqdn", "cache", "list", "-e", "shop/web", "-p", "**.test", "--limit", "1", "-o", "json")
    assert (run.code, len(run.json)) == (0, 1)
    assert "raise --limit" in run.err
    assert cluster.messages(CALL) == [ListFqdns(endpoint=7, pattern="**.test")]


@pytest.mark.parametrize("options", ["-p a/b", "--node node9", "--pod shop/none", "--pod shop/web --node node2"])
def test_fqdn_list_error_names_invalid_filter(cluster: FakeCluster, options: str) -> None:
    run = cluster.run("fqdn", "list", *options.split())
    assert run.code == 2
    assert options.split()[1] in run.err


@pytest.mark.parametrize(
    ("destination", "records", "verdict", "text"),
    [
        ("192.0.2.1", (RECORD,), "allowed", f"192.0.2.1 ({API})"),
        ("192.0.2.1", (EXPIRED, RECORD), "allowed", f"192.0.2.1 ({API})"),
        ("192.0.2.1", (EXPIRED,), "denied", f"{API} expired at 2001-09"),
        ("192.0.2.1", (UNTRUSTED,), "denied", "without a DNS rule"),
        ("192.0.2.1", (), "denied", "no name is known"),
        (API, (replace(RECORD, name=f"{API}.au"),), "allowed", f"the address of {API} is unknown"),
        (API, (RECORD, replace(RECORD, address="203.0.113.1")), "denied", "egressDeny"),
        (API, (replace(RECORD, name=f"{API}.shop.svc.cluster.local"),), "denied", "autopath"),
    ],
)
def test_policy_explain_uses_dns_cache_of_source_pod(
    cluster: FakeCluster, destination: str, records: tuple[FqdnRecord, ...], verdict: str, text: str
) -> None:
    cluster.answers[CALL] = FqdnPage(records)
    cluster.answers["request.policy.explain"] = lambda request: explain_flow(DESCRIBED.engine, request, DESCRIBED)
    run = cluster.run("policy", "explain", "shop/web", destination, "443", "--expect", verdict)
    assert run.code == 0, run
    assert text in run.out


def test_endpoint_policy_dns_entries_show_name_patterns_when_known(cluster: FakeCluster) -> None:
    state = DESCRIBED.engine.map_state(DESCRIBED.pods["shop/web"])
    rules = tuple(
        PolicyRule(key, replace(entry, names=()) if key.protocol == 44 else entry) for key, entry in state.items()
    )
    cluster.answers["node.node1.policy-get"] = EndpointPolicy(EndpointId(7), Identity(300), 1, rules)
    rows = {row[3]: row for row in cluster.run("policy", "get", "--endpoint", "shop/web").table}
    assert rows["TCP"] == ["egress", "allow", "by name", "TCP", "443", "-", API]
    assert rows["DNS/UDP"][-1] == "*"
    assert rows["DNS/TCP"][-1].startswith("unknown")


def test_policy_validate_warns_about_fqdn_rule_without_dns_rule(cluster: FakeCluster) -> None:
    assert "DNS rule" in cluster.run("validate", "-f", "-", text=json.dumps(egress(TO_API, PLAIN_DNS))).err
    assert "DNS rule" not in cluster.run("validate", "-f", "-", text=json.dumps(egress(TO_API, dns_rule("*")))).err
