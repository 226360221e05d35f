"""Faults and maintenance of the server pods, after which etcd must still have all its data."""

from collections.abc import Iterator

import pytest

from laboratory.kubernetes.node import Node
from services.kubernetes.manager.scaling import DESIRED_REPLICAS
from tests.kubernetes.images import load_images
from tests.kubernetes.kubeadm.site import Site, poll
from tests.kubernetes.scenarios.installation import COMPONENT

pytestmark = pytest.mark.timeout(2400)


def names(nodes: list[Node]) -> list[str]:
    return [each.name for each in nodes]


@pytest.fixture
def members(site: Site) -> Iterator[list[Node]]:
    site.prepare(workers=2)
    nodes, epoch = site.wait_for_members(3), site.servers().epoch
    with site.traffic() as application:
        application.probe(nodes[-1].name)
        yield nodes
        site.wait_for_members(3)
    application.check_history()
    assert site.servers().epoch == epoch
    site.offer_for_reuse()


def test_etcd_member_joins_again_after_it_hangs_or_loses_its_disk(site: Site, members: list[Node]) -> None:
    with site.frozen("etcd", members[0].name):
        assert names(site.wait_for_members(2)) == names(members[1:])
    site.wait_for_members(3)
    token = members[1].path("/var/lib/cilia-etcd/data/token")
    before = token.read_text()
    token.with_name("member").rename(token.with_name(f"lost-{before}"))
    poll(lambda: token.read_text() != before)


def test_etcd_keeps_its_data_when_all_server_pods_are_deleted(site: Site, members: list[Node]) -> None:
    site.kubectl("delete", "pods", "-l", f"{COMPONENT}=server")
    site.settle()
    assert names(site.wait_for_members(3)) == names(members)


def test_etcd_moves_with_its_data_to_the_nodes_that_an_upgrade_names(site: Site, members: list[Node]) -> None:
    for node in members[1:]:
        site.cluster.cilia("upgrade", f"--control-plane={node.name}")
        assert names(site.wait_for_members(1)) == names([node])
    site.cluster.cilia("upgrade", "--control-plane=auto")


@pytest.mark.usefixtures("members")
def test_upgrade_replaces_all_pods_without_a_rebuild(site: Site) -> None:
    """It begins in the state in which Kubernetes stalls a Deployment that shrank in a rollout."""
    name = site.pods("control-plane")[0]["metadata"]["ownerReferences"][0]["name"]
    site.kubectl("annotate", "--overwrite", "replicaset", name, f"{DESIRED_REPLICAS}=3")
    load_images(site.cluster, "next")
    site.cluster.cilia("upgrade", "--wait", "--set=images.cilia=cilia:next")
    pods = (*site.pods("server"), *site.pods("control-plane"), *site.pods("agent"))
    assert {each["spec"]["containers"][0]["image"] for each in pods} == {"cilia:next"}


@pytest.mark.usefixtures("members")
def test_upgrade_stops_at_the_first_node_whose_probes_fail(site: Site) -> None:
    """The new agent probes a NodePort that its peers do not serve."""
    before = {each["metadata"]["name"] for each in site.pods("agent")}
    setting = "--set=agent.settings.health_node_port"
    stopped = site.cluster.attempt("cilia", "upgrade", "--wait", "--timeout=75", f"{setting}=4243")
    assert stopped.returncode == 1
    assert "the health probes node-port/tcp/ipv4 get no reply" in stopped.stderr
    assert len(before - {each["metadata"]["name"] for each in site.pods("agent")}) == 1
    site.cluster.helm("rollback", "cilia", "-n", site.name)


@pytest.mark.usefixtures("members")
def test_certificate_authority_is_replaced_without_a_rebuild(site: Site) -> None:
    before = site.get("secret", "cilia-trust")["data"]
    for step in ("prepare", "switch", "retire"):
        site.cluster.cilia("pki", "rotate", "--authority", step)
        site.report(f"the step {step} is done")
    assert site.get("secret", "cilia-trust")["data"] != before
