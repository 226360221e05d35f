"""An installation with ``controlPlane``, and its move to automatic placement."""

from pathlib import Path

import pytest

from laboratory.wait import block_until
from tests.kubernetes.kubeadm.application import Application
from tests.kubernetes.kubeadm.site import Site, poll

pytestmark = pytest.mark.timeout(2400)


@pytest.fixture(autouse=True)
def pinned(site: Site) -> None:
    site.prepare("--control-plane=node1,node2,node3", workers=2)


def test_probes_notice_forbidden_packets_and_outages(site: Site) -> None:
    """The other scenarios rely on these probes finding nothing."""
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


def test_move_to_automatic_placement_and_back_loses_no_data_and_no_packet(site: Site, tmp_path: Path) -> None:
    with site.traffic() as application:
        for node in site.cluster.workers:
            application.probe(node.name)
        site.cluster.cilia("upgrade", "--control-plane=auto", "--wait")
        site.wait_for_members(3)
        poll(lambda: not site.pods("etcd") + site.pods("nats") + site.pods("dns"))
        application.check_history()
        application.probe("node1")
        site.cluster.cilia("backup", "--file", str(tmp_path / "backup"))
        site.cluster.cilia("restore", str(tmp_path / "backup"), "--yes", "--control-plane=node2")
    application.check_history()
    assert application.counts["delivered datagrams"] == application.counts["allowed datagrams"]
    assert not site.pods("server")
