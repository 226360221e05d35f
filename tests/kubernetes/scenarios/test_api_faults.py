"""The API server is killed, restored, compacted and moved, while traffic goes on."""

from pathlib import Path

import pytest

from cilia.cli.localcluster.layout import UNDERLAY_PREFIX
from cilia.cli.localcluster.namespaces import ip
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.kubernetes.control_plane import PORT, SERVICE_ADDRESS, SPARE_ADDRESS, URL
from laboratory.wait import block_until
from tests.kubernetes.scenarios.installation import Installation
from tests.kubernetes.scenarios.manifests import SERVICE_PORT, admit, of_app, pod, service
from tests.kubernetes.scenarios.namespace import SECONDS
from tests.kubernetes.scenarios.shop import Shop
from tests.kubernetes.scenarios.traffic import ask_on, is_kept_from, reaches, wait_for_answers

pytestmark = pytest.mark.timeout(1500)
AGENT_PORT = 9962


def test_traffic_and_agent_start_work_without_api_server(installation: Installation, shop: Shop) -> None:
    cluster, node = installation.cluster, installation.cluster.node("node2")
    before = node.containers().keys()
    with shop.undisturbed():
        cluster.control_plane.apiserver.kill()
        try:
            installation.signal("KILL", "agent", node.name)
            block_until(lambda: node.containers().keys() - before, seconds=SECONDS)
            block_until(lambda: "200 OK" in ask_on(node, node.underlay.ipv4, AGENT_PORT, "/healthz"), seconds=SECONDS)
            assert is_kept_from(shop.stranger, shop.web)
        finally:
            cluster.control_plane.start()
        shop.check_changes()


def test_kubernetes_state_resyncs_after_api_server_restore(
    cluster: KubernetesCluster, shop: Shop, tmp_path: Path
) -> None:
    """Its revisions go back, and it says nothing of what it has forgotten."""
    namespace, snapshot = shop.namespace, tmp_path / "snapshot"
    cluster.control_plane.etcdctl("snapshot", "save", str(snapshot))
    shop.open()
    namespace.apply(service("client"))
    namespace.start(pod("later", "node2"))
    block_until(lambda: reaches(shop.stranger, shop.web))
    wait_for_answers(shop.stranger, namespace.cluster_ips("client")[0], SERVICE_PORT, {"client"})
    with shop.undisturbed():
        cluster.control_plane.restore(snapshot)
        for node in cluster.nodes:  # as Kubernetes' manual says
            node.restart_kubelet()
        block_until(lambda: is_kept_from(shop.stranger, shop.web), seconds=SECONDS)
        block_until(lambda: "client" not in cluster.cilia("service", "list", "-n", namespace.name, "-o", "name"))
        block_until(lambda: len(namespace.endpoints()) == 3, seconds=SECONDS)
        shop.check_changes()
        (again,) = namespace.start(pod("later", "node2", app="client"))
        block_until(lambda: reaches(again, shop.web))


def test_kubernetes_watcher_resyncs_after_resource_version_compaction(installation: Installation, shop: Shop) -> None:
    """The watcher resumes with resource versions that the API server has already compacted."""
    namespace, control_plane = shop.namespace, installation.cluster.control_plane
    namespace.apply(admit("client", of_app("nobody")))
    block_until(lambda: is_kept_from(shop.stranger, shop.client))

    def expiries() -> int:
        names = (each["metadata"]["name"] for each in installation.pods("kubernetes"))
        return sum(installation.kubectl("logs", name).count("410 Expired") for name in names)

    before = expiries()
    with shop.undisturbed():
        with installation.frozen("kubernetes"):
            control_plane.apiserver.kill()  # with its cache, and with the watches that would buffer events
            control_plane.start()
            namespace.kubectl("delete", "networkpolicy", "client")
            namespace.kubectl("label", "pod", "stranger", "app=client", "--overwrite")
            control_plane.compact()
        block_until(lambda: reaches(shop.stranger, shop.client) and reaches(shop.stranger, shop.web), seconds=SECONDS)
    assert expiries() > before


def test_kubernetes_watcher_starts_when_first_listed_api_server_is_down(installation: Installation, shop: Shop) -> None:
    """The first configured API server is down, and so is the backend of the API's Service."""
    cluster, control_plane = installation.cluster, installation.cluster.control_plane
    hub, spare = f"-n {cluster.layout.hub}", f"{SPARE_ADDRESS}/{UNDERLAY_PREFIX} dev br0"

    def nodes_reach_the_service() -> bool:
        return all("HTTPS server" in ask_on(node, SERVICE_ADDRESS, 443) for node in cluster.nodes)

    ip(hub, [f"addr add {spare}"])
    control_plane.apiserver.kill()
    control_plane.start(SPARE_ADDRESS)
    cluster.cilia("upgrade", "--set", f"apiServers={{https://{SPARE_ADDRESS}:{PORT},{URL}}}")
    block_until(
        lambda: (
            f"{SPARE_ADDRESS}:" in (seen := cluster.cilia("service", "get", "default/kubernetes"))
            and URL[8:] not in seen
        )
    )
    with shop.undisturbed():
        with installation.frozen("kubernetes"):
            control_plane.apiserver.kill()
            ip(hub, [f"addr del {spare}"])
            control_plane.start()
            assert not nodes_reach_the_service()
            for component in ("agent", "kubernetes"):
                installation.signal("KILL", component)
        block_until(nodes_reach_the_service, seconds=SECONDS)
        shop.check_changes()
    # Kubernetes' own controllers would back off for a minute now, and write no slices meanwhile.
    control_plane.kill()
    control_plane.start()
