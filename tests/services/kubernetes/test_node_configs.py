"""Tests that CiliumNodeConfigs reach the rows of the nodes that they select."""

from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.replicas import ReplicaStatus
from cilia.contracts.workloads import MACHINES
from laboratory.kubernetes.fake_api.objects import node
from laboratory.kubernetes.fake_api.server import FakeApiServer
from laboratory.programs.services import Harness
from laboratory.wait import wait_until
from services.kubernetes.definitions.resources import DEFINITIONS, NODE_CONFIG
from tests.services.kubernetes.test_workloads import subscribed
from tests.unit.migration.test_node_config import FOR_CILIUM, node_config

CRD = "CustomResourceDefinition"


async def test_node_gets_the_overrides_of_the_own_namespace_in_name_order(stage: Harness, api: FakeApiServer) -> None:
    def overrides() -> dict[str, str]:
        return {each.setting: each.value for each in machines.rows("node1")[NodeName("node1")].overrides}

    of_cilium = NODE_CONFIG.manifest() | {"metadata": {"name": NODE_CONFIG.name}}
    without_selector = node_config({}, "own/y") | {"spec": {"defaults": {"mtu": "700"}}}
    api.apply(of_cilium, node("node1", disk="ssd"), without_selector)
    api.apply(node_config({"mtu": "1300", "tunnel-port": "1"}, "own/b", disk="ssd"))
    api.apply(node_config({"mtu": "1400", "debug": "true"}, "own/a"))
    api.apply(node_config({"devices": "eth9"}, "tenant/z"), node_config(FOR_CILIUM, "kube-system/move"))
    async with (
        stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig), node_configs_namespace="own"),
        subscribed(stage, MACHINES) as machines,
    ):
        await machines.wait_complete()
        assert overrides() == {"log.level": "debug", "mtu": "1300"}
        status = await stage.bus.request(stage.bus.subjects.request("kubernetes", "status"), Empty(), ReplicaStatus)
        assert {each for each in status.warnings if "NodeConfig" in each} == {
            "CiliumNodeConfig own/b: tunnel-port has no effect: Cilia cannot set it for single nodes",
            "CiliumNodeConfig own/y: nodeSelector has no effect: it is missing, so no node is selected; {} selects all",
            "Cilia ignores CiliumNodeConfig tenant/z; only the namespace own counts",
        }
        api.apply(node("node1"))
        await wait_until(lambda: overrides()["mtu"] == "1400")
        api.delete("CiliumNodeConfig", "own/a")
        await wait_until(lambda: not overrides())
        await wait_until(lambda: len(api.all(CRD)) > len(DEFINITIONS))
    assert "labels" not in api.get(CRD, NODE_CONFIG.name)["metadata"]
