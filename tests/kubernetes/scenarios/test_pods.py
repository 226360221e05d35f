"""Tests different kinds of pods and their lifecycles, with a real kubelet and containerd."""

import json
from collections.abc import Callable

from cilia.cli.localcluster.machine import Machine
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.kubernetes.node import STATIC_PODS
from laboratory.wait import block_until
from tests.kubernetes.images import WORKLOAD
from tests.kubernetes.scenarios.manifests import (
    PORT,
    SERVICE_PORT,
    admit,
    container,
    controller,
    manifest,
    of_app,
    pod,
    pod_spec,
    server,
    service,
)
from tests.kubernetes.scenarios.namespace import SECONDS, Namespace
from tests.kubernetes.scenarios.traffic import fetch, is_kept_from, reaches, wait_for_answers


def guarded_server(namespace: Namespace) -> tuple[Machine, Machine]:
    """Start a server on node1 that admits the app ``friend`` alone; return it and a stranger."""
    namespace.apply(admit("web", of_app("friend")))
    web, stranger = namespace.start(pod("web", "node1"), pod("stranger", "node2"))
    block_until(lambda: is_kept_from(stranger, web))
    return web, stranger


def test_host_network_pod_is_backend_but_not_endpoint(namespace: Namespace) -> None:
    namespace.apply(service("host"))
    client, _ = namespace.start(
        pod("client", "node1"), pod("host", "node2", hostNetwork=True, containers=[server(8181)])
    )
    for address in namespace.cluster_ips("host"):
        wait_for_answers(client, address, SERVICE_PORT, {"node2"})
    assert namespace.endpoints() == [f"{namespace.name}/client"]


def test_host_port_works_only_on_pods_node_until_pod_is_deleted(
    cluster: KubernetesCluster, namespace: Namespace, world: Machine
) -> None:
    published = server(ports=[{"containerPort": PORT, "hostPort": 8282}])
    client, _ = namespace.start(pod("client", "node1"), pod("web", "node2", containers=[published]))
    other, node = (each.underlay for each in cluster.nodes)
    for asking in (world, client):
        for address in (node.ipv4, node.ipv6):
            wait_for_answers(asking, address, 8282, {"web"})
    assert fetch(world, other.ipv4, 8282) is None
    namespace.kubectl("delete", "pod", "web")
    assert fetch(world, node.ipv4, 8282) is None


def test_static_pod_endpoint_gets_pod_labels(cluster: KubernetesCluster, namespace: Namespace) -> None:
    web, _ = guarded_server(namespace)
    static = pod("static", app="friend")
    static["metadata"]["namespace"] = namespace.name
    file = cluster.node("node2").path(f"{STATIC_PODS}/static.json")
    file.write_text(json.dumps(static))
    try:
        friend = namespace.pod("static-node2")
        block_until(lambda: reaches(friend, web))
    finally:
        file.unlink()
    block_until(lambda: f"{namespace.name}/static-node2" not in namespace.endpoints(), seconds=SECONDS)


def test_policy_applies_to_first_packet_of_init_container(namespace: Namespace) -> None:
    allowed, forbidden = namespace.start(pod("allowed", "node1"), pod("forbidden", "node1"))
    egress = {**of_app("client"), "policyTypes": ["Egress"], "egress": [{"to": [of_app("allowed")]}]}
    namespace.apply(manifest("NetworkPolicy", "client", egress))
    block_until(lambda: "client" in namespace.cluster.cilia("policy", "list", "-n", namespace.name, "-o", "name"))
    script = "; ".join(f"timeout {wait} wget -qO- {each.ipv4}:{PORT}" for each, wait in ((forbidden, 2), (allowed, 20)))
    namespace.start(pod("client", "node2", initContainers=[container("first", script)]))
    heard = namespace.kubectl("logs", "client", "-c", "first").split()
    assert "allowed" in heard
    assert "forbidden" not in heard
    assert not namespace.sandbox_failures()


def test_ephemeral_container_shares_pod_policy(namespace: Namespace) -> None:
    web, _ = guarded_server(namespace)
    namespace.start(pod("friend", "node2"))

    def said(name: str, seconds: int) -> str:
        script = f"timeout {seconds} wget -qO- {web.ipv4}:{PORT}; echo end"
        namespace.kubectl("debug", name, f"--image={WORKLOAD}", "-c", "debug", "--", "sh", "-c", script)
        logs = ("kubectl", "logs", "-n", namespace.name, name, "-c", "debug")
        block_until(lambda: "end" in namespace.cluster.attempt(*logs).stdout)
        return namespace.cluster.run(*logs)

    assert "web" in said("friend", 20).split()
    assert "web" not in said("stranger", 2).split()


def test_job_pods_connect_immediately_and_release_their_ips(namespace: Namespace) -> None:
    web, _ = guarded_server(namespace)
    spec = pod_spec(containers=[container("ask", f"timeout 20 wget -qO- {web.ipv4}:{PORT}")], restartPolicy="Never")
    namespace.apply(controller("Job", "friend", spec, completions=6, parallelism=3, backoffLimit=0))
    ended = block_until(lambda: namespace.get("job", "friend")["status"].get("conditions"), seconds=SECONDS)
    assert {each["type"] for each in ended} <= {"SuccessCriteriaMet", "Complete"}
    block_until(lambda: len(namespace.endpoints()) == 2)
    assert len(namespace.names("friend")) == 6, "pods that have ended stay"


def test_pod_recreated_with_same_name_gets_new_endpoint(namespace: Namespace) -> None:
    web, _ = guarded_server(namespace)
    namespace.apply(controller("StatefulSet", "friend", pod_spec("node2")))
    for way in ((), ("--force", "--grace-period=0"), ("--force", "--grace-period=0")):  # forced: two at a time
        namespace.pod("friend-0")
        namespace.kubectl("label", "pod", "friend-0", "former=yes")
        namespace.kubectl("delete", "pod", "friend-0", *way)
        friend = namespace.pod("friend-0")
        block_until(lambda friend=friend: reaches(friend, web))  # type: ignore[misc]
    block_until(lambda: len(namespace.endpoints()) == 3)
    assert reaches(friend, web), "the end of the former took its network"
    assert not namespace.cluster.cilia("endpoint", "list", "-n", namespace.name, "-l", "former", "-o", "name").strip()


def test_liveness_probes_pass_under_deny_all_policy(namespace: Namespace) -> None:
    namespace.apply(manifest("NetworkPolicy", "nothing", {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}))
    denial = {"endpointSelector": {}, "ingressDeny": [{"fromEntities": ["all"]}]}
    namespace.apply(manifest("CiliumNetworkPolicy", "nobody", denial))
    probe = {"httpGet": {"port": PORT}, "periodSeconds": 1, "timeoutSeconds": 10}
    script = f"trap exit TERM; hostname >/tmp/index.html; httpd -v -f -p {PORT} -h /tmp & wait"
    probed = container("server", script, livenessProbe=probe | {"failureThreshold": 5})
    web, stranger = namespace.start(pod("web", "node1", containers=[probed]), pod("stranger", "node1"))
    block_until(lambda: is_kept_from(stranger, web))

    def answered() -> int:
        return namespace.kubectl("logs", "web").count("response:200")

    enough = answered() + 6
    block_until(lambda: answered() >= enough)
    assert namespace.get("pod", "web")["status"]["containerStatuses"][0]["restartCount"] == 0


def test_label_change_on_running_pod_updates_policy_verdicts(namespace: Namespace) -> None:
    web, client = guarded_server(namespace)
    namespace.kubectl("label", "pod", "stranger", "app=friend", "--overwrite")
    block_until(lambda: reaches(client, web))
    namespace.kubectl("label", "pod", "stranger", "app-")
    block_until(lambda: is_kept_from(client, web))


def test_policy_follows_namespace_labels_that_pods_cannot_forge(new_namespace: Callable[[], Namespace]) -> None:
    """A pod cannot set the labels that describe its namespace."""
    ours, theirs = new_namespace(), new_namespace()
    ours.apply(admit("web", {"namespaceSelector": {"matchLabels": {"team": "red"}}}, of_app("forger")))
    forger = pod("forger", "node2")
    forger["metadata"]["labels"] |= {
        "io.cilium.k8s.namespace.labels.team": "red",
        "io.kubernetes.pod.namespace": ours.name,
    }
    (web,), (client,) = ours.start(pod("web", "node1")), theirs.start(forger)
    block_until(lambda: is_kept_from(client, web))
    theirs.kubectl("label", "namespace", theirs.name, "team=red")
    block_until(lambda: reaches(client, web))
    theirs.kubectl("label", "namespace", theirs.name, "team-")
    block_until(lambda: is_kept_from(client, web))


def test_pod_whose_sandbox_dies_gets_new_sandbox(cluster: KubernetesCluster, namespace: Namespace) -> None:
    web, stranger = guarded_server(namespace)
    (friend,) = namespace.start(pod("friend", "node2"))
    node = cluster.node("node1")
    wanted = f'labels."io.kubernetes.pod.namespace"=={namespace.name},labels."io.cri-containerd.kind"==sandbox'
    node.ctr("tasks", "kill", "-s", "KILL", node.ctr("containers", "list", "-q", wanted).strip())
    again = namespace.restarted("web")
    assert again.network != web.network
    block_until(lambda: reaches(friend, again))
    assert is_kept_from(stranger, again)
    assert len(namespace.endpoints()) == 3
