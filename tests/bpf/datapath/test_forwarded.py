"""Tests that a client that the host forwards with its own address is the world, not the host."""

import pytest

from cilia.contracts.identities import Reserved
from cilia.datapath.programs import skb_context
from laboratory.datapath.packets import udp
from laboratory.datapath.rig import A6, EGRESS, HOST, INGRESS, NODE, NODE6, TC_ACT_OK, A, Node, Pod

pytestmark = pytest.mark.parametrize(
    ("own", "pod"), [(Pod(NODE, Reserved.WORLD_IPV4), A), (Pod(NODE6, Reserved.WORLD_IPV6), A6)], ids=["IPv4", "IPv6"]
)


@pytest.fixture(autouse=True)
def _worlds(here: Node) -> None:
    here.locate("0.0.0.0/0", Reserved.WORLD_IPV4)
    here.locate("::/0", Reserved.WORLD_IPV6)


def reaches_pod(here: Node, own: Pod, pod: Pod, arrived_on: str = "") -> bool:
    context = skb_context(ifindex=here.devices[pod.device], ingress_ifindex=here.devices.get(arrived_on, 0))
    with here.namespace.inside():
        return here.objects.program("to_pod").test_run(udp(own, pod, 4000, 5000), context).retval == TC_ACT_OK


def reaches_host(here: Node, own: Pod, pod: Pod) -> bool:
    return here.run("from_pod", udp(pod, own, 5000, 4000), pod.device).retval == TC_ACT_OK


def test_host_and_client_routed_through_host_get_separate_policy_verdicts(here: Node, own: Pod, pod: Pod) -> None:
    here.allow(pod, INGRESS, identity=HOST)
    for _ in range(2):  # first with the denial cache, then with a conntrack entry
        assert not reaches_pod(here, own, pod, "uplink")
        assert reaches_pod(here, own, pod)
    assert here.events()[0].identity == (own.identity, pod.identity)


def test_flow_routed_through_host_keeps_world_identity_when_reply_rechecks_policy(
    here: Node, own: Pod, pod: Pod
) -> None:
    here.allow(pod, INGRESS, identity=own.identity)
    assert reaches_pod(here, own, pod, "uplink")
    here.realise(pod.slot, 2)
    assert reaches_host(here, own, pod)
    here.allow(pod, INGRESS, identity=HOST, entry_set=1)
    here.realise(pod.slot, 3, entry_set=1)
    assert not reaches_host(here, own, pod)
    assert not reaches_pod(here, own, pod, "uplink")


def test_replies_to_pod_to_host_flow_keep_host_identity_when_arriving_via_uplink(
    here: Node, own: Pod, pod: Pod
) -> None:
    here.allow(pod, EGRESS, identity=HOST)
    assert reaches_host(here, own, pod)
    assert reaches_pod(here, own, pod, "uplink")
    here.realise(pod.slot, 2)
    assert reaches_pod(here, own, pod, "uplink")


def test_a_pod_reaches_itself_through_the_hosts_nat(here: Node, own: Pod, pod: Pod) -> None:
    here.allow(pod, INGRESS, identity=HOST)
    assert reaches_pod(here, own, pod, pod.device)
    assert not reaches_pod(here, own, pod, "lxc2")
