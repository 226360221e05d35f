"""Pod pools, redirect policies and pod data, from the API server to the tables."""

from cilia.contracts.pod_pools import FAMILY_POOLS, IP_POOL, PoolChoice
from cilia.contracts.workloads import WORKLOADS
from laboratory.kubernetes.fake_api.objects import namespace, pod
from laboratory.wait import wait_until
from tests.services.kubernetes.imports.rig import Rig
from tests.services.kubernetes.test_workloads import WEB, subscribed
from tests.unit.kubernetes.imports.manifests import service
from tests.unit.model.balancing.objects import POD_POOL, REDIRECT, pod_pool, ports, redirect


async def test_pod_ip_pools_and_redirect_policies_report_readiness_in_status(rig: Rig) -> None:
    rig.api.apply(pod_pool(), redirect(targets=ports(53)[:1]), redirect("address", ip="198.51.100.1"))
    async with rig.watcher():
        await rig.wait_reason("Ready", "Pending", "blue", POD_POOL)
        async with rig.stage.inside("ipam"):
            await rig.wait_reason("Ready", "Ready", "blue", POD_POOL)
        assert "redirect_networks" in (await rig.wait_reason("Valid", "Invalid", "shop/address", REDIRECT))["message"]
        await rig.wait_reason("Ready", "NoFrontend", "shop/cache", REDIRECT)
        rig.api.apply(service())
        await rig.wait_reason("Ready", "Ready", "shop/cache", REDIRECT)
        await wait_until(lambda: (row := rig.row()) and row.redirects)
        rig.api.delete(REDIRECT, "shop/cache")
        await rig.wait_row(redirects=())


async def test_agent_receives_ip_pool_and_terminating_state_of_kubernetes_pod(rig: Rig) -> None:
    shop, web = namespace("shop"), pod("shop/web")
    shop["metadata"]["annotations"], web["metadata"]["annotations"] = {IP_POOL: "blue"}, {FAMILY_POOLS[4]: "red"}
    web["status"] = {"conditions": [{"type": "Ready", "status": "True"}]}
    rig.api.apply(shop, web)
    async with rig.watcher(), subscribed(rig.stage, WORKLOADS) as table:
        await wait_until(lambda: WEB in table.rows("node1") and table.rows("node1")[WEB].is_ready)
        assert table.rows("node1")[WEB].pools == PoolChoice("red", "blue")
        web["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
        rig.api.apply(web)
        await wait_until(lambda: not table.rows("node1")[WEB].is_ready)
