"""Entries that require authentication, for local peers and for packets from the tunnel."""

from contextlib import ExitStack

import pytest

from cilia.abi import maps, structs
from cilia.abi.enums import DropReason, EventKind, Identity, PolicyPrecedence
from cilia.kernel.datapath.links import AttachType
from laboratory.datapath.packets import udp
from laboratory.datapath.rig import (
    A6,
    EGRESS,
    HOST,
    INGRESS,
    NODE,
    OTHER_NODE,
    POD_PROGRAMS,
    R6,
    REMOTE_NODE,
    A,
    B,
    Pod,
    R,
    W,
    populate,
    reset,
)
from tests.bpf.datapath.test_clusters import B1, OF_B, THEIRS, UNKNOWN_OF_B, join
from tests.bpf.datapath.test_traffic import attach
from tests.bpf.datapath.test_tunnel_senders import FRESH, FRESH6, open_tunnel

FAILED = DropReason.AUTH_REQUIRED


def require(here, precedence=PolicyPrecedence.AUTH, *, audit=False):
    for direction in (INGRESS, EGRESS):
        here.allow(A, direction, precedence=precedence, deny=True, audit=audit)
        here.allow(B, direction)


def drop_reason(event):
    return event.reason if event.kind == EventKind.DROP else None


@pytest.fixture(scope="module")
def strict():
    """A strict node whose uplink marks packets as a WireGuard device does."""
    programs = POD_PROGRAMS | {"from_overlay", "from_wireguard"}
    with open_tunnel({"is_strict": 1, "encrypts": 1}, programs) as made, ExitStack() as stack:
        attach(made.here, stack, "from_wireguard", AttachType.TCX_INGRESS, "uplink")
        yield made


@pytest.fixture
def tunnel(strict):
    reset(strict.here)
    populate(strict.here)
    with strict.here.objects.map(maps.NUMBERING) as word:
        word.update(0, structs.Numbering(0, 0))
    require(strict.here)
    return strict


@pytest.mark.parametrize(
    ("source", "claimed", "target", "reason"),
    [
        (R, R.identity, A, None),
        (R6, R.identity, A6, None),
        (R, FRESH.identity, A, FAILED),
        (FRESH, R.identity, A, FAILED),
        (FRESH6, R.identity, A6, FAILED),
        (FRESH, Identity.HEALTH, A, FAILED),
        (Pod(OTHER_NODE, 0), REMOTE_NODE, A, FAILED),
        (FRESH, R.identity, B, None),
    ],
)
def test_remote_source_authenticates_only_with_identity_in_ipcache(tunnel, source, claimed, target, reason):
    assert drop_reason(tunnel.event(OTHER_NODE, claimed, source, target)) == reason


@pytest.mark.parametrize(("peer", "reason"), [(R, None), (FRESH, FAILED), (W, FAILED), (Pod(OTHER_NODE, 0), FAILED)])
def test_remote_destination_is_authenticated_only_if_it_is_known_pod(tunnel, peer, reason):
    tunnel.here.run("from_pod", udp(A, peer), A.device)
    assert drop_reason(tunnel.reported()) == reason


def test_flow_is_reauthenticated_when_source_ipcache_entry_changes(tunnel):
    def send(identity):
        tunnel.send(OTHER_NODE, identity, udp(FRESH, A))
        return drop_reason(tunnel.reported())

    def publish(identity):
        tunnel.here.locate(FRESH.address, identity, OTHER_NODE)
        tunnel.here.renew(FRESH.address)

    assert send(1007) == FAILED
    publish(1007)
    assert [send(1007), send(1008)] == [None, FAILED]
    publish(1008)
    assert send(1008) is None
    publish(1009)
    assert [send(1008), send(1009)] == [FAILED, None]
    publish(Identity.POD)
    tunnel.here.run("from_pod", udp(A, FRESH, 53, 40000), A.device)
    assert [drop_reason(tunnel.reported()), send(1009)] == [FAILED, FAILED]


def test_remote_cluster_pod_is_not_authenticated_by_pod_cidr_alone(tunnel):
    join(tunnel.here)
    for claimed in (UNKNOWN_OF_B, THEIRS):
        assert drop_reason(tunnel.event(B1.ipv4, claimed, OF_B, A)) == FAILED
    tunnel.here.locate(OF_B.address, THEIRS, B1.ipv4)
    assert drop_reason(tunnel.event(B1.ipv4, THEIRS, OF_B, A)) is None


@pytest.mark.parametrize("audit", [False, True])
@pytest.mark.parametrize("precedence", [PolicyPrecedence.AUTH, PolicyPrecedence.AUTH_FAILS])
@pytest.mark.parametrize("peer", [B, Pod(NODE, HOST), R])
def test_only_local_peers_authenticate_without_encryption(here, peer, precedence, audit):
    require(here, precedence, audit=audit)
    here.run("from_pod", udp(A, peer), A.device)
    (event,) = here.events()
    fails = peer is R or precedence is PolicyPrecedence.AUTH_FAILS
    assert (drop_reason(event), event.audited) == (FAILED if fails and not audit else None, fails and audit)


def test_remote_source_fails_authentication_without_strict_encryption():
    with open_tunnel({"encrypts": 1}, programs=POD_PROGRAMS | {"from_overlay"}) as lax:
        require(lax.here)
        assert drop_reason(lax.event(OTHER_NODE, R.identity, R, A)) == FAILED
