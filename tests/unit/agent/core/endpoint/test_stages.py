"""Tests endpoint states, repeated creation requests, restoration and saved records."""

import pytest
from msgspec.structs import replace

from cilia.contracts.agent import EndpointState
from cilia.contracts.ids import EndpointId
from cilia.contracts.labels import security_labels
from cilia.runtime.errors import Unavailable
from services.agent.base.errors import NameTaken
from services.agent.core.endpoint.stages import (
    RestoreAction,
    check_repeated_create,
    choose_restore_action,
    desired_link,
    new_pod,
    pending_step,
    state_of,
)
from services.agent.core.node.pool import Addresses
from tests.unit.agent.core.endpoint.node import request
from tests.unit.agent.core.endpoint.test_store import pod

WEB = replace(pod(7), ifindex=12)


@pytest.mark.parametrize(
    ("identity", "disconnecting", "in_force", "state"),
    [
        (0, False, False, EndpointState.WAITING_FOR_IDENTITY),
        (300, False, False, EndpointState.WAITING_FOR_POLICY),
        (300, False, True, EndpointState.READY),
        (300, True, True, EndpointState.DISCONNECTING),
        (0, True, False, EndpointState.DISCONNECTING),
    ],
)
def test_pod_state_derives_from_identity_policy_and_deletion(
    identity: int, disconnecting: bool, in_force: bool, state: EndpointState
) -> None:
    assert state_of(replace(WEB, identity=identity, disconnecting=disconnecting), in_force=in_force) is state


@pytest.mark.parametrize(
    ("disconnecting", "boot", "ifindex", "found"),
    [
        (False, "present", 12, RestoreAction.KEEP),
        (False, "", 12, RestoreAction.KEEP),
        (False, "present", 13, RestoreAction.CONNECT),
        (False, "present", 0, RestoreAction.CONNECT),
        (False, "former", 12, RestoreAction.DISCONNECT),
        (False, "former", 0, RestoreAction.DISCONNECT),
        (True, "present", 12, RestoreAction.DISCONNECT),
        (True, "present", 0, RestoreAction.DISCONNECT),
    ],
)
def test_endpoint_restore_action_depends_on_reboot_veth_and_deletion_state(
    disconnecting: bool, boot: str, ifindex: int, found: RestoreAction
) -> None:
    assert choose_restore_action(replace(WEB, disconnecting=disconnecting, boot=boot), ifindex, "present") is found


def test_endpoint_restore_connects_pod_whose_veth_was_never_created() -> None:
    assert choose_restore_action(pod(7), 0, "present") is RestoreAction.CONNECT


def test_security_labels_are_sorted_and_include_namespace_labels() -> None:
    labels = security_labels("shop", {"tier": "front", "app": "web"}, {"team": "a"})
    assert labels == tuple(sorted(labels))
    assert {"k8s:app=web", "k8s:tier=front", "k8s:io.kubernetes.pod.namespace=shop"} <= set(labels)
    assert any(label.endswith("team=a") for label in labels)


@pytest.mark.parametrize(
    ("addresses", "gateways"),
    [
        (Addresses("10.1.0.2", "fd00::2"), (("10.1.0.2", "10.1.0.1"), ("fd00::2", "fd00::1"))),
        (Addresses("10.1.0.2", ""), (("10.1.0.2", "10.1.0.1"),)),
        (Addresses("", "fd00::2"), (("fd00::2", "fd00::1"),)),
    ],
)
def test_pod_has_one_gateway_per_ip_family(addresses: Addresses, gateways: tuple[tuple[str, str], ...]) -> None:
    of_the_node = Addresses("10.1.0.1", "fd00::1")
    asked = request("web", named_ports=(("http", "TCP", 80),))
    mac = "02:00:00:00:00:01"
    made = new_pod(
        EndpointId(7), asked, labels=(), addresses=addresses, gateways=of_the_node, mac=mac, netns_cookie=9, boot="b"
    )
    assert made.gateways == gateways
    assert (made.host_interface, made.named_ports, made.identity) == ("lxc7", (("http", "TCP", 80),), 0)
    link = desired_link(made, 1450)
    assert (link.gateways, link.mtu_bytes, link.netns) == (gateways, 1450, asked.netns)


def test_identical_endpoint_create_request_is_accepted_as_retry() -> None:
    again = request("web", netns=WEB.netns)
    check_repeated_create(replace(WEB, labels=security_labels(again.namespace, again.labels, {})), again)


@pytest.mark.parametrize("other", [{"netns": "/run/netns/other"}, {"interface": "eth1"}])
def test_different_endpoint_create_request_with_same_name_is_rejected(other: dict[str, str]) -> None:
    with pytest.raises(NameTaken):
        check_repeated_create(WEB, request("web", **{"netns": WEB.netns, **other}))


def test_pod_name_cannot_be_reused_while_old_endpoint_is_being_unregistered() -> None:
    with pytest.raises(Unavailable, match="identity is unavailable"):
        check_repeated_create(replace(WEB, disconnecting=True), request("web", netns=WEB.netns))


def test_endpoint_being_created_reports_its_pending_step() -> None:
    assert pending_step(WEB) == "applying the policy of identity 300"
    assert pending_step(pod(7, identity=0)) == "setting up the link and identity"
