"""Tests importing policies from the API server, and writing their status conditions back."""

import json
from typing import Any

import pytest
from aiohttp import web

from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector
from cilia.contracts.messages import Empty
from cilia.contracts.policies import ApplyPolicies, DeletePolicies, PoliciesChanged
from cilia.contracts.replicas import ReplicaStatus
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.language.enforcement import Enforcement
from cilia.model.policy.reduction.second_names import second_key
from laboratory.kubernetes.fake_api.server import Call
from laboratory.requests import ask
from laboratory.wait import wait_until
from services.kubernetes.imports import enforcement
from tests.services.kubernetes.imports.rig import Rig
from tests.unit.kubernetes.imports.manifests import CCNP, CNP, GROUP, cnp, manifest, marked, network_policy

SECOND_NAME = second_key(f"{CNP}/shop/db", "kubernetes").rpartition("/")[2]


async def test_create_update_and_delete_are_imported_for_each_kubernetes_policy_kind(rig: Rig) -> None:
    clusterwide = manifest("cilium.io/v2", CCNP, "all", specs=[cnp(app="cache")["spec"]])
    group = manifest("cilium.io/v2", GROUP, "office", spec={"externalCIDRs": []})
    rig.api.apply(cnp(), network_policy(), clusterwide, group)
    async with rig.watcher():
        await rig.wait_stored("db", "closed", "all", "office")
        assert [await rig.allows("shop/web", each) for each in ("shop/db", "shop/other", "bank/cache")] == [
            True,
            False,
            True,
        ]
        assert (await rig.wait_reason("InForce", "Realised", "all", CCNP))["message"].endswith("it selects no pod")
        await rig.wait_reason("Valid", "Accepted", "office", GROUP)
        rig.api.apply(cnp(port=81))
        await rig.wait_reason("InForce", "Realised")
        assert [await rig.allows("shop/web", "shop/db", port) for port in ("80/TCP", "81/TCP")] == [False, True]
        for kind, key in (("NetworkPolicy", "shop/closed"), (CCNP, "all"), (GROUP, "office")):
            rig.api.delete(kind, key)
        await rig.wait_stored("db")


async def test_invalid_kubernetes_policy_update_keeps_pods_isolated(rig: Rig) -> None:
    rule = cnp()["spec"]["ingress"][0]
    mistakes = {
        "spec.egres: unknown field; did you mean egress?": cnp(egres=[{}]),
        "spec.toPorts: unknown field": cnp(toPorts=rule["toPorts"]),
        "spec.ingress[0].fromCIDR[0]: '10.0.0.0/33'": cnp(ingress=[{"fromCIDR": ["10.0.0.0/33"]}]),
        "ingress: unknown field": cnp() | {"ingress": [rule]},
        "the object has neither": manifest("cilium.io/v2", CNP, "shop/db"),
    }
    rig.api.apply(cnp())
    async with rig.watcher():
        await rig.wait_reason("InForce", "Realised")
        for number, (words, body) in enumerate(mistakes.items()):
            rig.api.apply(body, cnp("good", 1000 + number, "cache"))
            assert (await rig.wait_reason("Valid", "Invalid"))["message"].startswith(words)
            keeps_rule = not words.startswith(("spec.toPorts", "spec.ingress"))
            effect = "a stricter version is stored" if "spec" in body else "the last accepted version is still enforced"
            assert rig.conditions()["InForce"]["message"].startswith(effect)
            await rig.wait_reason("InForce", "Realised", "shop/good")
            assert [await rig.allows(each, "shop/db") for each in ("shop/web", "shop/other")] == [keeps_rule, False]
        rig.api.apply(cnp())
        await rig.wait_reason("InForce", "Realised")
        assert (await rig.stored())[f"{CNP}/shop/db"] == cnp()
        rig.api.apply(network_policy(ingress=[{"from": [{"ipBlock": {"cidr": "ten"}}]}]))
        assert "spec.ingress[0].from[0].ipBlock.cidr" in await rig.wait_event("closed", "Refused")
        assert not await rig.allows("shop/web", "shop/other")
        assert [reason for reason, _ in rig.events("db")] == ["Refused"] * len(mistakes)


async def test_oversized_kubernetes_policy_is_partly_enforced_until_it_fits(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    limit = "cilia.model.dns.patterns.MAX_LIST_BYTES"
    monkeypatch.setattr(limit, 5)
    body = cnp(egress=[{"toFQDNs": [{"matchName": "a.test"}]}])
    rig.api.apply(body)
    async with rig.watcher():
        await rig.wait_reason("Valid", "NoRoom")
        assert "in which spec.egress[0] allows nothing" in rig.conditions()["InForce"]["message"]
        assert [await rig.allows(each, "shop/db") for each in ("shop/web", "shop/other")] == [True, False]
        flow = ExplainFlow(PeerSelector(labels=("app=db",), namespace="shop"), PeerSelector("world"), "80/TCP")
        side = (await ask(rig.stage.bus, "policy", "explain", flow, Explained)).egress
        assert not side.allowed
        assert side.notes[-1].startswith("shop/db is partly enforced: spec.egress[0] allows nothing")
        monkeypatch.setattr(limit, 100)
        await rig.wait_reason("InForce", "Realised")
        assert (await rig.stored())[f"{CNP}/shop/db"] == body


async def test_unsupported_policy_rule_allows_nothing_and_is_reported(rig: Rig) -> None:
    port = {"ports": [{"port": "81", "protocol": "TCP"}], "listener": {"name": "a", "envoyConfig": {"name": "b"}}}
    rig.api.apply(cnp(ingress=[*cnp()["spec"]["ingress"], {"toPorts": [port]}]))
    async with rig.watcher():
        message = (await rig.wait_reason("Valid", "PartlyEnforced"))["message"]
        assert message == "spec.ingress[1].toPorts[0].listener is not enforced, so spec.ingress[1] allows no traffic"
        assert await rig.wait_event("db", "PartlyEnforced") == message
        assert [await rig.allows("shop/web", "shop/db", port) for port in ("80/TCP", "81/TCP")] == [True, False]


async def test_policy_with_cross_namespace_secret_isolates_pods_and_warns(rig: Rig) -> None:
    tls = {"secret": {"namespace": "kube-system", "name": "key"}}
    rig.api.apply(cnp(ingress=[{"toPorts": [{"ports": [{"port": "81", "protocol": "TCP"}], "terminatingTLS": tls}]}]))
    async with rig.watcher():
        assert "shared_secret_namespaces" in (await rig.wait_reason("Valid", "Accepted"))["message"]
        assert not await rig.allows("shop/web", "shop/db", "81/TCP")


async def test_tofqdns_policy_without_dns_rule_gets_kubernetes_warning(rig: Rig) -> None:
    rig.api.apply(cnp(egress=[{"toFQDNs": [{"matchName": "a.test"}, {"matchName": "a..test"}]}]))
    async with rig.watcher():
        message = await rig.wait_event("db", "IneffectiveRule")
        assert "without a DNS rule" in message
        assert "'a..test' never matches" in message
        assert (await rig.wait_reason("Valid", "Accepted"))["message"] == f"accepted, but {message}"


async def test_policy_selector_cannot_escape_its_namespace(rig: Rig) -> None:
    """Each of these selectors would block a pod in bank if it escaped (CVE-2023-41333)."""
    namespace = "io.kubernetes.pod.namespace"
    terms = [
        {"key": key, "operator": operator, **({"values": values} if values else {})}
        for key in (
            namespace,
            f"k8s:{namespace}",
            f"any:{namespace}",
            "reserved:init",
            "reserved.init",
            "reserved:host",
        )
        for operator, values in (("DoesNotExist", []), ("Exists", []), ("NotIn", ["shop"]), ("In", ["bank"]))
    ]
    denial: dict[str, Any] = {"ingressDeny": [{"fromEntities": ["all"]}]}
    rig.api.apply(
        *(cnp(f"p{at}", endpointSelector={"matchExpressions": [each]}, **denial) for at, each in enumerate(terms))
    )
    rig.api.apply(marked(cnp("forged", endpointSelector={}, **denial), labels={namespace: "bank"}))
    async with rig.watcher():
        await wait_until(lambda: all(rig.conditions(key) for key in rig.api.all(CNP)))
        assert len(await rig.stored()) > len(terms) / 3
        assert [await rig.allows("shop/web", each) for each in ("bank/db", "shop/db")] == [True, False]


async def test_cli_policy_is_not_overwritten_by_kubernetes_policy_of_same_name(rig: Rig) -> None:
    bus = rig.stage.bus
    await ask(bus, "policy", "apply", ApplyPolicies(json.dumps(cnp(port=22)), author="ann"), PoliciesChanged)
    rig.api.apply(cnp("before"), cnp(), cnp("later"))
    async with rig.watcher():
        assert "was applied by ann with cilia" in (await rig.wait_reason("Valid", "Conflict"))["message"]
        await rig.wait_stored("before", "db", SECOND_NAME, "later")
        assert f"stored as {SECOND_NAME}" in rig.conditions()["InForce"]["message"]
        assert (await rig.stored())[f"{CNP}/shop/db"] == cnp(port=22)
        await ask(bus, "policy", "delete", DeletePolicies((f"{CNP}/shop/db",), author="ann"), PoliciesChanged)
        await rig.wait_reason("Valid", "Accepted")
        assert (await rig.stored())[f"{CNP}/shop/db"] == cnp()
        await rig.wait_stored("before", "db", "later")


async def test_policy_with_conflicting_name_stays_enforced_across_failover(rig: Rig) -> None:
    await ask(rig.stage.bus, "policy", "apply", ApplyPolicies(json.dumps(cnp(app="cache"))), PoliciesChanged)
    rig.api.apply(cnp())
    async with rig.watcher("a"):
        await rig.wait_reason("Valid", "Conflict")
        assert [await rig.allows(each, "shop/db") for each in ("shop/web", "shop/other")] == [True, False]
    stored = await rig.stage.kvstore.get(key := rig.keys.policy(f"{CNP}/shop/{SECOND_NAME}"))
    async with rig.watcher("b"):
        await rig.settle()
        assert await rig.stage.kvstore.get(key) == stored
        rig.api.apply(cnp(port="99999"))
        await rig.wait_reason("Valid", "Invalid")
        await rig.settle()
        assert not await rig.allows("shop/web", "shop/db")
    rig.api.delete(CNP, "shop/db")
    async with rig.watcher("c"):
        await rig.wait_stored("db")


async def test_kubernetes_policies_are_exempt_from_policy_count_limit(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("services.policy.changes.store.MAX_POLICIES", 0)
    rig.api.apply(cnp())
    async with rig.watcher():
        await wait_until(rig.conditions)
        assert await rig.stored() == {f"{CNP}/shop/db": cnp()}


async def test_status_reports_policy_with_invalid_selector_until_fixed(rig: Rig) -> None:
    async with rig.watcher():
        for label, reason, count in (("a b", "Invalid", 1), ("app", "Accepted", 0)):
            spec = cnp(endpointSelector={"matchLabels": {label: "db"}})["spec"]
            rig.api.apply(manifest("cilium.io/v2", CCNP, "all", spec=spec))
            await rig.wait_reason("Valid", reason, "all", CCNP)
            status = await ask(rig.stage.bus, "kubernetes", "status", Empty(), ReplicaStatus)
            assert sum(f"{CCNP}//all is not enforced" in each for each in status.warnings) == count


async def test_policy_enforcement_condition_counts_acknowledging_nodes(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A hundred nodes cause no more status writes than one node."""
    monkeypatch.setattr(enforcement, "GRACE_SECONDS", 0.0)
    monkeypatch.setattr(enforcement, "SWEEP_SECONDS", 0.1)
    nodes = [f"n{number:02}" for number in range(100)]
    async with rig.watcher():
        await rig.settle()
        for host, node in enumerate(nodes):
            await rig.place(node, host=host)
        rig.api.apply(cnp())
        await rig.wait_stored("db")
        await rig.acknowledge(*nodes[1:])
        await wait_until(lambda: "99" in rig.conditions().get("InForce", {}).get("message", ""))
        assert rig.conditions()["InForce"]["message"] == "enforced on 99 of 100 nodes; waiting for n00"
        await rig.acknowledge(nodes[0])
        assert (await rig.wait_reason("InForce", "Realised"))["message"] == "enforced on 100 of 100 nodes"
        assert len(rig.patches) <= 5
        await rig.place("late", host=200)
        await rig.acknowledge("late")
        await wait_until(lambda: rig.conditions()["InForce"]["message"] == "enforced on 101 of 101 nodes")


async def test_policy_status_condition_shows_when_enforcement_is_disabled(rig: Rig) -> None:
    rig.api.apply(cnp())
    async with rig.watcher():
        await rig.wait_reason("InForce", "Realised")
        await ask(rig.stage.bus, "policy", "apply", ApplyPolicies(Enforcement(Mode.NEVER).document), PoliciesChanged)
        assert (await rig.wait_reason("InForce", "EnforcementOff"))["status"] == "False"


async def test_policy_status_is_written_once_without_redundant_imports(rig: Rig) -> None:
    """Our own writes, third-party annotations and a leader change cause no further writes."""
    names = [f"p{number}" for number in range(200)]
    rig.api.apply(*map(cnp, names), cnp("wrong", "99999"))
    async with rig.overheard() as requests:
        async with rig.watcher("a"):
            await wait_until(lambda: all(rig.conditions(key) for key in rig.api.all(CNP)) and rig.events("wrong"))
            rig.api.apply(*(marked(cnp(name), annotations={"example.com/owner": "ann"}) for name in names))
            await rig.settle()
        before = rig.api.all(CNP)
        async with rig.watcher("b"):
            rig.api.apply(cnp("new"))
            await rig.wait_reason("InForce", "Realised", "shop/new")
            await rig.settle()
    assert sorted(rig.patches) == sorted(rig.api.all(CNP))
    assert before.items() <= rig.api.all(CNP).items()
    assert len(rig.events("wrong")) == 1
    assert [len(json.loads(each["text"])["items"]) for each in requests][-1] == 1
    assert len({each["fence"]["term"] for each in requests[:-1]}) == 1


async def test_rejected_policy_status_write_is_retried_keeping_other_conditions(rig: Rig) -> None:
    """The API server rejects status writes with 409, 429 and 500."""
    theirs = {
        "type": "Reviewed",
        "status": "True",
        "reason": "Ann",
        "observedGeneration": 1,
        "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    }

    async def come_between(call: Call, _: web.BaseRequest) -> None:
        if call.of == "status" and not rig.api.get(CNP, "shop/db").get("status"):
            rig.api.apply(cnp(port=81) | {"status": {"conditions": [theirs]}})

    rig.api.refuse("patch", "ciliumnetworkpolicies", 429)
    rig.api.refuse("patch", "ciliumnetworkpolicies", 500)
    rig.api.faults.append(come_between)
    rig.api.apply(cnp())
    async with rig.watcher():
        assert (await rig.wait_reason("InForce", "Realised"))["observedGeneration"] == 2
    assert rig.api.get(CNP, "shop/db")["status"]["conditions"][0] == theirs
    assert len(rig.patches) == 4
