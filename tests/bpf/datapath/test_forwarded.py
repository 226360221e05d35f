"""Tests that a client that the host forwards with its own address is the world, not the host."""

import pytest

from cilia.abi.enums import IpcacheFlag
from cilia.contracts.identities import Reserved
from cilia.kernel.datapath.programs import skb_context
from laboratory.datapath.packets import udp
from laboratory.datapath.rig import (
    A6,
    EGRESS,
    HOST,
    INGRESS,
    NODE,
    NODE6,
    OTHER_NODE,
    OTHER_NODE6,
    REMOTE_NODE,
    TC_ACT_OK,
    A,
    Node,
    Pod,
    node,
    populate,
)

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


def other_node(own: Pod) -> Pod:
    return own._replace(address=OTHER_NODE if own.address == NODE else OTHER_NODE6)


def test_client_behind_another_nodes_masquerading_and_the_hosts_dnat_is_the_world(
    here: Node, own: Pod, pod: Pod
) -> None:
    client = other_node(own)
    here.allow(pod, INGRESS, identity=REMOTE_NODE)
    assert not reaches_pod(here, client, pod, "uplink")
    here.allow(pod, INGRESS, identity=own.identity)
    assert reaches_pod(here, client, pod, "uplink")
    here.realise(pod.slot, 2)
    assert reaches_host(here, client, pod)
    here.allow(pod, INGRESS, identity=REMOTE_NODE, entry_set=1)
    here.realise(pod.slot, 3, entry_set=1)
    assert not reaches_host(here, client, pod)
    assert not reaches_pod(here, client, pod, "uplink")


def test_node_that_does_not_masquerade_its_pods_keeps_its_identity_behind_the_hosts_dnat(
    here: Node, own: Pod, pod: Pod
) -> None:
    client = other_node(own)
    here.locate(client.address, REMOTE_NODE, OTHER_NODE, routed=True, flags=IpcacheFlag.KEEPS_PODS)
    here.allow(pod, INGRESS, identity=own.identity)
    assert not reaches_pod(here, client, pod, "uplink")
    here.allow(pod, INGRESS, identity=REMOTE_NODE)
    assert reaches_pod(here, client, pod, "uplink")


def test_replies_of_another_node_keep_its_identity_through_the_host(here: Node, own: Pod, pod: Pod) -> None:
    here.allow(pod, EGRESS, identity=REMOTE_NODE)
    assert reaches_host(here, other_node(own), pod)
    here.realise(pod.slot, 2)
    assert reaches_pod(here, other_node(own), pod, "uplink")


def test_natively_routed_node_keeps_its_identity_through_the_host(own: Pod, pod: Pod) -> None:
    with node(has_overlay=False, variables={"is_native": 1}, programs=frozenset({"to_pod"})) as native:
        populate(native)
        native.allow(pod, INGRESS, identity=REMOTE_NODE)
        assert reaches_pod(native, other_node(own), pod, "uplink")
