"""Admission of HTTP and TLS rules: Envoy on the nodes, the namespaces of secrets, and sizes."""

import msgspec
import pytest

from cilia.contracts.policies import ApplyPolicies
from cilia.contracts.tables import Node
from cilia.model.name_capacity import TooManyNames
from cilia.model.policy.engine.options import Options
from cilia.runtime.errors import Refused
from services.policy.changes.errors import TooManyHttpRules
from services.policy.changes.layer7 import admit_layer7, stored_layer7_warnings
from services.policy.changes.reading import PolicyReader
from services.policy.resolution.parse_cache import ParseCache
from services.policy.resolution.resolver import EngineResolver
from tests.unit.model.policy.http_rules import http, on, secret
from tests.unit.model.policy.mesh import app
from tests.unit.model.policy.names import listed, row
from tests.unit.policy.changes_of import identity
from tests.unit.policy.replica import KEYS, put_fact, replica, small_cluster

KEY = "CiliumNetworkPolicy/x/p"


def cluster(*with_envoy):
    etcd = small_cluster()
    for name in ("n1", "n2"):
        etcd.set(KEYS.node(name), msgspec.json.encode(Node(name, "", has_envoy=name in with_envoy)))
    return etcd


async def apply(one, *rules, forced=False, shadow=False, **fields):
    """Store a policy, and return its warnings."""
    read = PolicyReader(ParseCache()).read(ApplyPolicies(row(*rules, namespace="x", **fields).document, shadow=shadow))
    found = await admit_layer7(one.informer, read, forced)
    await one.informer.reach((await one.store.apply(read.rows)).revision)
    return "; ".join(text for texts in found.values() for text in texts)


async def status(one):
    return "; ".join((await stored_layer7_warnings(one.informer, [KEY]))[KEY])


@pytest.mark.parametrize(("with_envoy", "subject"), [("n1", "db"), ("n2", "nobody")])
async def test_l7_policy_requires_envoy_only_on_nodes_with_selected_pods(with_envoy, subject):
    async with replica(cluster(with_envoy)) as one:
        assert await apply(one, http(), subject=subject) == ""


@pytest.mark.parametrize(("with_envoy", "subject", "named"), [("n2", "", "n1"), ("", "nobody", "n1, n2")])
async def test_l7_policy_without_envoy_is_rejected_unless_forced_shadow_mode_or_unchanged(with_envoy, subject, named):
    async with replica(cluster(with_envoy)) as one:
        with pytest.raises(Refused, match=f"on {named}; install Envoy .*proxy.envoy"):
            await apply(one, http(), subject=subject)
        for options in ({"shadow": True}, {"forced": True}, {}):
            assert "install Envoy" in await apply(one, http(), subject=subject, **options)
        assert "install Envoy" in await status(one)
        one.etcd.set(KEYS.node("n1"), msgspec.json.encode(Node("n1", "", has_envoy=True)))
        assert await status(one) == ""


async def test_policy_cannot_use_secret_from_namespace_that_is_not_shared(monkeypatch):
    resolver = EngineResolver(ParseCache(), Options(shared_secret_namespaces=frozenset({"shared"})))
    monkeypatch.setattr("tests.unit.policy.replica.new_resolver", lambda: resolver)
    rules = [http(headerMatches=[{"name": "a"} | secret(namespace=each)]) for each in ("x", "shared", "kube-system")]
    async with replica(cluster("n1")) as one:
        with pytest.raises(Refused, match=r"egress\[2\].*add kube-system to .*shared_secret_namespaces"):
            await apply(one, *rules)
        await apply(one, *rules, forced=True)
        (layer7,) = (entry.layer7 for entry in one.rows().values() if entry.layer7)
        assert {each.namespace for rule in layer7.rules for each in rule.secrets} == {"x", "shared"}
        assert "kube-system/key" in await status(one)


async def test_l4_policy_overriding_stored_http_rules_warns():
    async with replica(cluster("n1")) as one:
        await apply(one, http(path="/a"))
        assert "of x/p restrict nothing" in await apply(one, on(), name="q", subject="")
        assert "of x/q allows the same" in await status(one)


async def test_http_rules_that_together_exceed_size_limit_are_rejected_or_fail_closed():
    large = http(headers=["A: " + "b" * 1000] * 110)
    async with replica(cluster("n1")) as one:
        await apply(one, large)
        with pytest.raises(TooManyHttpRules, match=r"x/q: .*200,000 bytes.*other policies"):
            await apply(one, large, name="q")
        for name in "pq":
            await apply(one, large, name=name, subject="late")
        await one.informer.reach(put_fact(one.etcd, identity(400, "k8s:app=late")))
        assert [entry.layer7.rules for entry in one.rows().values() if entry.layer7] == [()]
        assert "allows no requests" in await status(one)


async def test_policy_admission_limits_number_of_envoy_listeners_and_tls_server_names(monkeypatch):
    named = [http() | {"toFQDNs": listed(f"{number}.test")} for number in range(32)]
    async with replica(cluster("n1")) as one:
        with pytest.raises(TooManyHttpRules, match="513 combinations"):
            await apply(one, *(http(port) | {"toEndpoints": [app("web")]} for port in range(1, 514)))
        with pytest.raises(TooManyHttpRules, match="31 different toFQDNs"):
            await apply(one, *named, subject="nobody")
        await apply(one, *named[:31])
        monkeypatch.setattr("cilia.model.dns.automaton.MAX_STATES", 10)
        with pytest.raises(TooManyNames, match="too complex"):
            await apply(one, *named[1:])
