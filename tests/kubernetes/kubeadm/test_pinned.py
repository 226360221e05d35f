"""The upgrade of an installation that release 0.4 has pinned to nodes."""

import pytest

from laboratory.programs.former_tree import PREVIOUS, former_tree
from tests.kubernetes.images import VERSION, image_options, load_images
from tests.kubernetes.kubeadm.site import Site, poll

pytestmark = pytest.mark.timeout(2400)


def test_pinned_installation_is_refused_and_then_moved_and_upgraded_without_loss(site: Site) -> None:
    site.create(workers=2)
    with former_tree(PREVIOUS) as release:
        load_images(site.cluster, "previous", release)
        site.cilia_of(release, "install", "--wait", "--control-plane=node1,node2,node3", *image_options("previous"))
        site.settle()
        with site.traffic() as application:
            for node in site.cluster.workers:
                application.probe(node.name)
            assert "cilia upgrade --control-plane auto" in site.cluster.attempt("cilia", "upgrade").stderr
            site.cilia_of(release, "upgrade", "--control-plane=auto")
            site.wait_for_members(3)
            poll(lambda: not site.pods("etcd") + site.pods("nats") + site.pods("dns"))
            site.cluster.cilia("upgrade", "--wait", *image_options(VERSION))
    application.check_history()
    assert application.counts["delivered datagrams"] == application.counts["allowed datagrams"]
