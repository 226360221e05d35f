"""Previews use the state of the nodes, of encryption and of secrets, and predict resets."""

import asyncio
import json

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.agent import LocalEndpoints
from cilia.contracts.encryption import EncryptionStatus, Phase, Plan, Step
from cilia.contracts.flows import FlowPage, PolicyVerdict, RecordedFlow, ShadowVerdict, ShadowVerdicts
from cilia.contracts.history import Blamed, Origin
from cilia.contracts.inspection import EngineSettings, PolicySummary
from cilia.contracts.loadbalancer import NodePath, ServiceTraced, TracedBackend
from cilia.contracts.policies import ChangeAction, PoliciesChanged, PolicyChange
from cilia.contracts.secrets import SecretsListed, SecretSummary
from cilia.contracts.services import Backend, BackendKey, BackendState, Service, ServicePort, ServiceType
from cilia.contracts.tables import IdentityRow, Node, PolicyObject
from cilia.model.policy.explain.explanation import explain_flow
from cilia.model.policy.language.enforcement import ENFORCEMENT, KEY, Enforcement
from cilia.model.policy.simulate.cluster import build_cluster
from cilia.model.policy.simulate.description import DescribedPod, Description
from services.hubble.web import api as page
from services.hubble.web.messages import Question
from tests.unit.cli.commands.fake_cluster import FakeBus, FakeSession
from tests.unit.cli.commands.samples import ENDPOINTS, LOCAL
from tests.unit.model.policy.observed import record
from tests.unit.model.policy.observed.record import flow, pod

WEB, DB, CACHE = "10.244.0.2", "10.244.0.66", "10.244.0.9"
POLICY = "CiliumNetworkPolicy/shop/web"
HTTP, TERMINATING = {"rules": {"http": [{}]}}, {"terminatingTLS": {"secret": {"name": "tls"}}}
NAMES, DNS = {"serverNames": ["a.test"]}, {"rules": {"dns": [{"matchPattern": "*"}]}}


def policy(*, peer="db", mode="disabled", **fields):
    """Return the egress policy of shop/web."""
    ports = {"ports": [{"port": "80", "protocol": "TCP"}], **fields}
    rule = {"toEndpoints": [{"matchLabels": {"app": peer}}], "toPorts": [ports], "authentication": {"mode": mode}}
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"endpointSelector": {"matchLabels": {"app": "web"}}, "egress": [rule]},
    }


def prepare(cluster, document, phase=Phase.OFF):
    """shop/web runs on node1. shop/db runs on node2, behind a Service."""
    addresses = {"web": WEB, "db": DB, "cache": CACHE}
    pods = (
        DescribedPod(name=app, namespace="shop", labels={"app": app}, addresses=(at,)) for app, at in addresses.items()
    )
    described = build_cluster(Description(pods=tuple(pods), policies=(document,)))
    flows = msgspec.convert([flow(pod("shop", "web"), pod("shop", "db"), "80/TCP")], tuple[RecordedFlow, ...])
    cluster.answers |= {
        "request.policy.explain": lambda asked: explain_flow(described.engine, asked, described),
        "request.ipam.encryption-status": EncryptionStatus(Plan(step=Step(phase), previous=Step(phase))),
        "request.recorder.flows": FlowPage(flows),
        "node.node1.endpoint-list": LocalEndpoints((LOCAL,)),
        "node.node1.services-trace": traced(DB),
    }
    cluster.tables |= {
        "endpoints": ENDPOINTS,
        "nodes": {"node1": Node("node1", "172.31.0.11")},
        "services": {"shop/db": Service(1, 1, ServiceType.CLUSTER_IP, (ServicePort("http", 6, 80),), ("10.96.0.1",))},
        "backends": {BackendKey("shop/db", DB, (80,)): Backend(1)},
        "policies": {POLICY: PolicyObject(*POLICY.split("/"), json.dumps(document))},
    }


def traced(address, frontend="ClusterIP", chance=1.0, why_not=""):
    backend = TracedBackend(address, 80, BackendState.ACTIVE, 100, "node1", "", chance, why_not)
    return ServiceTraced("shop/db", frontend, (backend,), "the agent's reason")


def explain(cluster, *words):
    return cluster.run("policy", "explain", "shop/web", *words, "-o", "json").json


def trace(cluster):
    return cluster.run("service", "trace", "--from", "shop/web", "--to", "shop/db", "-o", "json").json["backends"][0]


def diff(cluster, document, *options):
    return cluster.run("policy", "diff", "-f", "-", *options, text=json.dumps(document))


@pytest.mark.parametrize("to", ["10.96.0.1:80", "service/shop/db:80"])
def test_policy_explain_evaluates_the_backend_of_a_local_redirect(cluster, to):
    prepare(cluster, policy())
    assert explain(cluster, to)["allowed"]
    cluster.answers["node.node1.services-trace"] = traced(CACHE, "LocalRedirect")
    found = explain(cluster, to)
    assert (found["allowed"], found["destination"]) == (False, "shop/cache")
    assert "the agent's reason" in found["choices"][0]


@pytest.mark.parametrize(
    ("port", "why_not", "cause"),
    [(80, "traffic policy is Local", "no-backend"), (80, "", "source-range"), (81, "", "no-frontend")],
)
def test_policy_explain_denies_a_flow_that_gets_no_backend(cluster, port, why_not, cause):
    prepare(cluster, policy())
    cluster.answers["node.node1.services-trace"] = traced(DB, chance=0.0, why_not=why_not)
    found = explain(cluster, f"10.96.0.1:{port}")
    assert (found["allowed"], found["egress"]["blocked_by"]) == (False, cause)


def test_policy_explain_denies_a_nodes_flow_to_an_sctp_port(cluster):
    prepare(cluster, policy())
    row = cluster.tables["services"]["shop/db"]
    cluster.tables["services"]["shop/db"] = replace(row, ports=(ServicePort("sig", 132, 80),))
    found = cluster.run("policy", "explain", "172.31.0.11", "10.96.0.1", "80/SCTP", "-o", "json").json
    assert (found["allowed"], found["egress"]["blocked_by"]) == (False, "no-frontend")


def test_policy_explain_does_not_translate_a_pods_query_to_an_external_ip_for_outside_clients(cluster):
    prepare(cluster, policy())
    addresses, row = ("198.51.100.53",), cluster.tables["services"]["shop/db"]
    cluster.tables["services"]["shop/db"] = replace(
        row, ports=(ServicePort("dns", 6, 53),), external_ips=addresses, outside_dns_ips=addresses
    )
    found = explain(cluster, "198.51.100.53:53")
    assert (found["allowed"], found["service"], found["egress"]["blocked_by"]) == (False, "", "")
    assert "only to clients outside" in found["egress"]["notes"][-1]
    assert cluster.run("policy", "explain", "192.0.2.7", "198.51.100.53:53", "-o", "json").json["service"] == "shop/db"


@pytest.mark.parametrize("phase", [Phase.OFF, Phase.SENDING, Phase.STRICT])
def test_previews_deny_authentication_between_nodes_unless_encryption_is_strict(cluster, phase):
    prepare(cluster, policy(), phase)
    passes_diff = not diff(cluster, policy(mode="required")).code
    prepare(cluster, policy(mode="required"), phase)
    verdicts = passes_diff, explain(cluster, "shop/db:80")["allowed"], trace(cluster)["policy"]["allowed"]
    assert verdicts == (phase is Phase.STRICT,) * 3


def test_explain_and_trace_forward_a_denied_flow_of_a_pod_in_audit_mode(cluster):
    prepare(cluster, policy(peer="cache"))
    cluster.answers["node.node1.endpoint-list"] = LocalEndpoints((replace(LOCAL, audit=True),))
    for found in (explain(cluster, "shop/db:80"), trace(cluster)["policy"]):
        assert (found["allowed"], found["egress"]["audited"]) == (True, True)


@pytest.mark.parametrize("options", [(), ("--server-name", "a.test")])
@pytest.mark.parametrize("is_missing", [False, True])
def test_policy_explain_denies_a_flow_whose_secret_is_missing(cluster, options, is_missing):
    prepare(cluster, policy(**TERMINATING))
    cluster.answers["request.policy.secret-list"] = SecretsListed((SecretSummary("shop/tls", is_missing),))
    found = explain(cluster, "shop/db:80", *options)
    assert (found["allowed"], found["egress"]["blocked_by"]) == (not is_missing, "secret" * is_missing)


@pytest.mark.parametrize(
    ("before", "after", "reason"),
    [
        ({}, HTTP, "first HTTP or TLS rule"),
        ({}, DNS, "first DNS rule"),
        (NAMES, TERMINATING, "TLS handling changes"),
        (TERMINATING, {}, "TLS handling changes"),
        (HTTP, {}, ""),
        (DNS, {}, ""),
        (NAMES, {"serverNames": ["a.test", "b.test"]}, ""),
    ],
)
def test_policy_diff_reports_resets_and_fails_for_them_only_on_request(cluster, before, after, reason):
    prepare(cluster, policy(**before))
    run = diff(cluster, policy(**after))
    assert (run.code, reason in run.out, "resets the open connections" in run.err) == (0, True, bool(reason))
    assert diff(cluster, policy(**after), "--fail-on=cut").code == bool(reason)


def test_policy_diff_lists_the_flows_that_the_end_of_audit_mode_denies(cluster):
    prepare(cluster, policy(peer="cache"))
    cluster.tables["policies"][KEY] = PolicyObject(ENFORCEMENT, "", "cluster", Enforcement(audit=True).document)
    assert diff(cluster, json.loads(Enforcement().document), "-o", "json").json["newly_denied"]


@pytest.mark.parametrize("shared", [(), ("vault",)])
def test_policy_diff_uses_the_settings_of_the_policy_component(cluster, shared):
    prepare(cluster, policy())
    settings = EngineSettings((), False, True, shared)
    cluster.answers["request.policy.summary"] = PolicySummary("default", False, 1, 1, settings=settings)
    assert diff(cluster, policy(terminatingTLS={"secret": {"namespace": "vault", "name": "tls"}})).code == (not shared)


@pytest.mark.parametrize(("after", "effect"), [(HTTP, "reset the open connections of"), ({"peer": "cache"}, "deny")])
def test_dry_run_warns_about_the_recorded_flows_that_it_would_cut(cluster, after, effect):
    prepare(cluster, policy())
    text = json.dumps(policy(**after))
    cluster.answers["request.policy.apply"] = PoliciesChanged(
        0, (PolicyChange(POLICY, ChangeAction.CHANGED, after=text),)
    )
    run = cluster.run("policy", "apply", "-f", "-", "--dry-run=server", text=text)
    assert f"would {effect} 1 recorded flow: shop/web -> shop/db 80/TCP" in run.err


@pytest.mark.parametrize("to", ["shop/db", "10.96.0.1"])
@pytest.mark.parametrize(
    ("rule", "state", "is_allowed"),
    [({"peer": "cache"}, {"audit": True}, True), ({"mode": "required"}, {}, False), ({}, {"is_blocked": True}, False)],
)
def test_blame_and_the_web_page_give_the_verdict_of_explain(cluster, to, rule, state, is_allowed):
    def blame(asked):
        found = cluster.answers["request.policy.explain"](asked)
        return Blamed(found, tuple(Origin(*each, None) for each in found.deciding))

    prepare(cluster, policy(**rule))
    cluster.answers["request.policy.blame"] = blame
    cluster.answers["node.node1.endpoint-list"] = LocalEndpoints((replace(LOCAL, **state),))
    blamed = cluster.run("policy", "blame", "shop/web", to, "80", "-o", "json").json["explained"]
    assert blamed == explain(cluster, to, "80")
    shown = asyncio.run(page.explain(FakeSession(FakeBus(cluster), cluster), Question("shop/web", to, "80"), 0))
    assert shown.allowed == blamed["allowed"] == is_allowed
    assert "failed to look up whether node2 drops" in shown.sides[0].notes[-1]


@pytest.mark.parametrize("routing", ["native", "vxlan:8472"])
@pytest.mark.parametrize(
    ("cidr", "listed"), [("172.31.0.0/24", []), ("172.31.0.1/32", ["uncertain"]), ("192.0.2.0/24", ["newly_denied"])]
)
def test_policy_diff_matches_a_first_ip_block_with_the_addresses_of_nodes(cluster, routing, cidr, listed):
    prepare(cluster, policy())
    nodes = (Node(f"node{n}", f"172.31.0.{n}", pod_cidrs=(f"10.244.{n}.0/24",), routing=routing) for n in (1, 2))
    cluster.tables["nodes"] = {each.name: each for each in nodes}
    seen = flow({"labels": ["reserved:remote-node"]}, pod("shop", "db"), "80/TCP")
    cluster.answers["request.recorder.flows"] = FlowPage((msgspec.convert(seen, RecordedFlow),))
    spec = {"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": cidr}}]}]}
    document = policy() | {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "spec": spec}
    found = diff(cluster, document, "-o", "json").json
    assert [each for each in ("newly_denied", "uncertain") if found[each]] == listed


def audit_web(cluster, audit=True):
    cluster.tables["identities"] = {LOCAL.identity: IdentityRow(tuple(pod("shop", "web")["labels"]))}
    cluster.answers["node.node1.endpoint-list"] = LocalEndpoints((replace(LOCAL, audit=audit),))


def test_policy_diff_applies_the_audit_mode_of_a_pod_only_to_its_own_side(cluster):
    prepare(cluster, policy())
    audit_web(cluster)
    run = diff(cluster, policy(peer="cache"))
    assert (run.code, run.table[1][0]) == (0, "newly audited")
    assert diff(cluster, record.policy("db", record.ingress("db", {}))).code == 1
    audit_web(cluster, audit=False)
    assert diff(cluster, policy(peer="cache")).code == 1


@pytest.mark.parametrize(
    ("rule", "audit", "seen", "line"),
    [
        ({"peer": "cache"}, True, "allowed", "ALLOWED, would be denied, but forwarded in audit mode"),
        ({"mode": "required"}, False, "allowed", "ALLOWED, would be DENIED"),
        ({}, False, "denied", "DENIED, uncertain (the node denied it"),
    ],
)
def test_followed_shadow_verdicts_include_the_state_of_the_cluster(cluster, rule, audit, seen, line):
    document = policy(**rule)
    document["metadata"]["annotations"] = {"cilia.io/shadow": "true"}
    prepare(cluster, document)
    audit_web(cluster, audit)
    recorded = replace(cluster.answers["request.recorder.flows"].flows[0], verdict=PolicyVerdict(seen))
    by_rules = ShadowVerdict(recorded, True, "peer" not in rule, (POLICY,))
    cluster.published["cilia.v1.shop.shadow"] = [ShadowVerdicts("node1", (by_rules,))]
    assert line in cluster.run("policy", "shadow", "--follow", "--count=1").out


@pytest.mark.parametrize("path", NodePath)
@pytest.mark.parametrize(("entity", "admitted"), [("world", NodePath.MASQUERADED), ("cluster", NodePath.ROUTED)])
def test_policy_explain_asks_how_a_pod_reaches_the_host_port_of_another_node(cluster, path, entity, admitted):
    prepare(cluster, record.policy("db", record.ingress("db", {"fromEntities": [entity]})))
    cluster.tables["nodes"]["node2"] = Node("node2", "172.31.0.12")
    cluster.answers["node.node1.services-trace"] = ServiceTraced("", "", (), "", path)
    cluster.answers["node.node2.services-trace"] = traced(DB, "HostPort")
    assert explain(cluster, "172.31.0.12:8080")["allowed"] == (path is admitted)
