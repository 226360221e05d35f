"""An installation with default values: its size, backups, drains, and growth."""

import re
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from laboratory.kubernetes.node import Node
from laboratory.wait import block_until
from tests.kubernetes.kubeadm.application import Application
from tests.kubernetes.kubeadm.site import Site

pytestmark = pytest.mark.timeout(2400)


def memory_mib(node: Node, container_id: str) -> Counter[str]:
    """Return the memory of a container's processes, by the fields of /proc/PID/status."""
    total: Counter[str] = Counter()
    for process in node.path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            if container_id.rpartition("/")[2] in (process / "cgroup").read_text():
                fields = re.findall(r"(\w+):\s+(\d+) kB", (process / "status").read_text())
                total.update({name: round(int(kib) / 1024) for name, kib in fields})
    return total


def report_memory(site: Site) -> None:
    total: Counter[str] = Counter()
    lines = []
    for pod in site.get("pods")["items"]:
        statuses = (*pod["status"].get("initContainerStatuses", ()), *pod["status"]["containerStatuses"])
        ids = {each["name"]: each["containerID"] for each in statuses}
        sidecars = (each for each in pod["spec"].get("initContainers", ()) if "restartPolicy" in each)
        for container in (*sidecars, *pod["spec"]["containers"]):
            used = memory_mib(site.cluster.node(pod["spec"]["nodeName"]), ids[container["name"]])
            requested = int(container["resources"].get("requests", {}).get("memory", "0").removesuffix("Mi"))
            row = {"anonymous": used["RssAnon"], "resident": used["VmRSS"], "requested": requested}
            lines.append(f"{pod['metadata']['name']}/{container['name']}: {row}")
            total.update(row)
    site.report("\n    ".join([f"MiB without BPF maps: {dict(total)}", *lines]))


def test_three_nodes_run_at_most_twelve_pods(site: Site) -> None:
    site.prepare(workers=2)
    site.wait_for_members(3)
    site.settle()
    pods = site.kubectl("get", "pods", "-o", "name").split()
    site.report(f"{len(pods)} pods")
    report_memory(site)
    assert len(pods) <= 12
    site.offer_for_reuse()


def test_probes_notice_forbidden_packets_and_outages(site: Site) -> None:
    """The other scenarios rely on these probes finding nothing."""
    site.prepare(workers=2)
    application, node = Application(site.cluster, "node1"), site.cluster.node("node3")

    def wait_for(fault: str) -> None:
        block_until(lambda: any(fault in each for each in application.faults))

    try:
        application.probe(node.name)
        block_until(lambda: application.probes[0].counts["delivered datagrams"] > 10)
        assert not application.faults
        site.cluster.cilia("policy", "mode", "default")
        wait_for("forbidden packet from web")
        application.kubectl("delete", "ciliumnetworkpolicy", "web")
        wait_for("forbidden packet from stranger")
        site.cluster.cut_off(node)
        wait_for("failed request")
        wait_for("broken connection")
    finally:
        site.cluster.reconnect(node)
        application.stop_probes()
    assert application.counts["delivered datagrams"] < application.counts["allowed datagrams"]
    site.offer_for_reuse()


def test_pods_start_while_the_control_plane_node_is_drained(site: Site) -> None:
    site.prepare(workers=2)
    control_plane, first, second = site.wait_for_members(3)
    epoch = site.servers().epoch
    with site.traffic(clients_on=first.name) as application:
        application.probe(second.name)
        site.drain(control_plane)
        application.probe(second.name)
        site.settle()
        site.kubectl("uncordon", control_plane.name)
        site.wait_for_members(3)
    application.check_history()
    assert site.servers().epoch == epoch
    site.offer_for_reuse()


def test_restore_returns_to_the_backup_and_keeps_newer_pods(site: Site, tmp_path: Path) -> None:
    site.prepare(workers=2)
    _, first, second = site.wait_for_members(3)
    epoch = site.servers().epoch
    with site.traffic() as application:
        application.probe(first.name)
        site.cluster.cilia("backup", "--file", str(tmp_path / "backup"))
        application.store_policy("too-late")
        application.probe(second.name)
        site.cluster.cilia("restore", str(tmp_path / "backup"), "--yes")
        site.wait_for_members(3)
    application.check_history()
    assert "too-late" not in site.cluster.cilia("policy", "list", "-o", "name")
    assert site.servers().epoch != epoch
    site.offer_for_reuse()


def test_cluster_grows_from_one_node_to_four_and_back(site: Site) -> None:
    site.prepare(workers=0)
    epoch = site.servers().epoch
    with site.traffic() as application:
        application.probe("node1")
        for members in (1, 3, 3):
            application.probe(site.add_workers(1)[0].name)
            site.wait_for_members(members)
        for members in (3, 1, 1):
            site.retire(site.cluster.workers[0], application)
            site.wait_for_members(members)
    application.check_history()
    assert site.servers().epoch == epoch
