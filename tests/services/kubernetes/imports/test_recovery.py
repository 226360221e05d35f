"""The end of a recovery of etcd's data follows all imports from the API server."""

from cilia.store.replica.marks import Step
from laboratory.certificates import secret_manifest
from laboratory.kubernetes.agents import register
from laboratory.wait import wait_until
from tests.services.kubernetes.test_node_labels import label, wait_for
from tests.services.test_secrets import naming
from tests.unit.kubernetes.imports.manifests import cnp, pool, service


async def test_etcd_recovery_ends_only_after_all_kubernetes_imports_are_stored(rig):
    stage, api, keys = rig.stage, rig.api, rig.keys
    settings = {"api_kubeconfig": str(api.kubeconfig), "policy_secrets": "shop/a"}
    label(api, "one", rack="a")
    async with stage.inside("ipam"), stage.inside("identity"):
        async with stage.inside("kubernetes", **settings):
            await register(stage.bus, "one")
            await wait_for(stage, "one", {"rack": "a"})
            await wait_until(lambda: stage.kvstore.get(keys.leader("identity")))
        lost = await stage.kvstore.delete_prefix(keys.root)
        label(api, "one", rack="b")
        api.apply(naming("a"), secret_manifest("shop/a", {"x": b"1"}), service(), pool(), cnp("invalid", port=70_000))
        api.refuse("list", "secrets", 500, times=2)
        async with stage.inside("kubernetes", **settings):
            key = f"{keys.history('ipam')}/{Step.RELEASED}"
            await wait_until(lambda: stage.kvstore.get(key))
    release = (await stage.kvstore.get(key)).create_revision
    for each in (
        keys.policy("CiliumNetworkPolicy/shop/web"),
        keys.services + "Service/shop/web",
        keys.services + "CiliumLoadBalancerIPPool//public",
        keys.secrets_version,
    ):
        assert lost < (await stage.kvstore.get(each)).create_revision < release
    assert b'"b"' in (await stage.kvstore.get(keys.node_labels + "one", revision=release)).value
