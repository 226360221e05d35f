"""Tests the policy component with remote clusters' state in a real etcd."""

from contextlib import suppress

import msgspec

from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector, VerdictReason
from cilia.contracts.ids import EndpointId, NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.labels import canonical
from cilia.contracts.mesh import Membership, Remote
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.contracts.tables import Endpoint, Node
from cilia.runtime.errors import Refused
from laboratory.cluster_policies import cluster_policy, egress
from laboratory.programs.services import Harness
from laboratory.requests import ask, register
from laboratory.wait import wait_until
from tests.services.test_policy_explain import explain, place, policy_service
from tests.unit.model.policy.mesh import B_WEB, OF_B, PODS, B, all_of, app, document, rule


async def import_b(stage: Harness) -> None:
    keys, node = Keys(stage.cluster), NodeName("b/n1")
    rows = {
        f"{keys.remotes}b": Remote(Membership("b", B, ("10.2.0.0/16",), ("192.0.2.0/24",), "native"), ()),
        f"{keys.remote_nodes}{node}": Node(node, "192.0.2.9", pod_cidrs=("10.2.0.0/24",)),
        f"{keys.remote_endpoints}{node}/1": Endpoint(node, EndpointId(1), B_WEB, "10.2.0.7", "", "shop", "web"),
    }
    for key, row in rows.items():
        await stage.kvstore.put(key, msgspec.json.encode(row))
    for each in (each for each in PODS if each.identity in OF_B):
        await stage.kvstore.put(f"{keys.remote_identities}b/{each.identity}", canonical(each.labels).encode())


async def test_policy_rollout_does_not_wait_for_nodes_of_remote_clusters(stage: Harness) -> None:
    await place(stage, 1, "db")
    await place(stage, 2, "web")
    await import_b(stage)
    webs = [rule(app("web", "b"), 80), rule(app("web", stage.cluster), 81)]
    text = document(ingress=[*webs, rule(all_of("b"), 82), {"fromEntities": ["world"]}])
    async with policy_service(stage):
        changed = await ask(stage.bus, "policy", "apply", ApplyPolicies(text), PoliciesChanged)
        found = {}
        for name in ("shop/web", "b/shop/web", "10.2.0.7", "10.2.0.8", "10.2.9.9", "192.0.2.9", "192.0.2.10"):
            answers = [await explain(stage, name, f"{port}/TCP", changed.revision) for port in (80, 81, 82)]
            is_remote = answers[0].egress.because is VerdictReason.REMOTE
            found[name] = answers[0].source, is_remote, [each.port for each in answers if each.allowed]
        waited = await ask(stage.bus, "policy", "wait", WaitRealised(changed.revision, 0.05), Realised)
    assert found == {
        "shop/web": ("shop/web", False, [81]),
        "b/shop/web": ("b/shop/web", True, [80, 82]),
        "10.2.0.7": ("b/shop/web", True, [80, 82]),
        "10.2.0.8": ("pod of b", True, [82]),
        "10.2.9.9": ("pod of b", True, [82]),
        "192.0.2.9": ("b/n1", False, []),
        "192.0.2.10": ("192.0.2.10", False, [80, 81, 82]),
    }
    assert waited.stragglers == ("n1",)


async def test_denied_networks_cover_a_cluster_that_is_connected_later_but_no_other_local_node(stage: Harness) -> None:
    guard = cluster_policy("guard", egress("Deny", {"networks": ["10.2.0.0/15"]}))

    async def apply() -> object:
        with suppress(Refused):  # a new kind needs the leaders of all components
            return await ask(
                stage.bus, "policy", "apply", ApplyPolicies(msgspec.json.encode(guard).decode()), PoliciesChanged
            )
        return None

    async with stage.inside("ipam"), stage.inside("identity"), stage.inside("loadbalancer"), stage.inside("policy"):
        await wait_until(apply)
        await register(stage.bus, "n2")
        await import_b(stage)

        async def reaches(name: str) -> bool:
            request = ExplainFlow(PeerSelector(labels=("app=db",)), PeerSelector(name), "80/TCP", revision)
            return (await ask(stage.bus, "policy", "explain", request, Explained)).allowed

        _, revision = await stage.kvstore.range(Keys(stage.cluster).remotes)
        assert [await reaches(each) for each in ("b/shop/web", "10.2.9.9", "192.0.2.9")] == [False] * 3
        await wait_until(lambda: reaches("n2"))
