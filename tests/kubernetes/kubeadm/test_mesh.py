"""One cluster of a mesh replaces and loses its control plane, and the other needs no step."""

import json
import re
from pathlib import Path

import pytest

from cilia.cli.localcluster.underlay import plug_trunk
from tests.kubernetes.kubeadm.application import Application
from tests.kubernetes.kubeadm.site import ON_WORKERS, Site, poll, remote_of

pytestmark = pytest.mark.timeout(2400)


def mesh_values(name: str, number: int) -> str:
    mesh = f"services.mesh.enabled=true,services.identity.settings.cluster_id={number}"
    return f"--set=cluster={name},ipam.ipv4=10.{243 + number}.0.0/16/24,{mesh}"


def connect(east: Site, west: Site, directory: Path) -> None:
    """Connect the clusters as the manual does, through a kubectl context for each."""
    plug_trunk(east.cluster.layout, west.cluster.layout)
    renamed = re.sub(r"kubernetes(-admin(@kubernetes)?)?\b", "west", west.cluster.kubeconfig.read_text())
    (directory / "west").write_text(renamed)
    contexts = f"KUBECONFIG={east.cluster.kubeconfig}:{directory}/west"
    east.cluster.run("env", contexts, "cilia", "--cluster", "k8s", "mesh", "connect", "k8s:west", "--wait")


def is_connected(site: Site) -> bool:
    status = site.cluster.attempt("cilia", "--cluster", "k8s", "mesh", "status", "-o", "json").stdout
    return [each["standing"]["reach"] for each in json.loads(status or "{}").get("remotes", ())] == ["ready"]


def test_remote_cluster_follows_replacement_and_total_loss(site: Site, report, tmp_path: Path) -> None:
    """West's policy allows its client to reach only the pods that west has imported."""
    site.prepare(ON_WORKERS, mesh_values("east", 1), workers=3)
    west = Site(remote_of(site.cluster), report)
    west.prepare(mesh_values("west", 2), workers=0)
    connect(site, west, tmp_path)
    epoch = site.servers().epoch
    with site.traffic() as application:
        application.remotes.append(Application(west.cluster, "node1", application.name))
        application.probe("node1")
        site.replace_workers(application)
        members = site.wait_for_members(3)
        assert site.servers().epoch == epoch
        (survivor,) = site.cluster.join()
        application.probe(survivor.name)
        for node in members:
            application.stop_probes(node.name)
        site.cluster.destroy(*members)
        site.await_rebuild(members, survivor, application)
        site.kubectl("delete", "node", *(node.name for node in members))
        poll(lambda: is_connected(site) and is_connected(west))
    assert site.servers().epoch != epoch
    west.cluster.down()
