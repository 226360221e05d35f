"""Tests how recorded flows are related to the current pods."""

from types import SimpleNamespace
from typing import Any, cast

from cilia.cli.commands.observe.record import find_pods_of
from cilia.contracts.flows import RecordedPeer
from cilia.contracts.tables import Endpoint, IdentityRow

WEB = ("k8s:app=web", "k8s:io.kubernetes.pod.namespace=shop")
FIRST, SECOND = (f"k8s:apps.kubernetes.io/pod-index={index}" for index in range(2))
NETWORK = "k8s:io.cilium.k8s.network.ipv4=10.0.0.2/32"


async def pods_of(*labels):
    """Return the pods of a recorded peer. Only the first pod has its index in its identity."""
    identities = {300: IdentityRow(tuple(sorted((*WEB, FIRST)))), 301: IdentityRow(WEB)}
    pods = [
        Endpoint("n1", 1, 300, "10.0.0.1", name="web-0", omitted_labels=()),
        Endpoint("n1", 2, 301, "10.0.0.2", name="web-1", omitted_labels=(SECOND,)),
    ]

    async def answer(value):
        return value

    session = SimpleNamespace(read=lambda _: answer(identities), endpoints_in=lambda _: answer(pods))
    peer = RecordedPeer(tuple(sorted(labels)))
    found = await find_pods_of(cast(Any, session), [cast(Any, SimpleNamespace(source=peer, destination=peer))])
    return {row.name: row.omitted_labels for _, row in found}


async def test_recorded_peer_keeps_its_pods_when_their_identities_gain_or_lose_a_selected_label():
    assert await pods_of(*WEB) == {"web-0": (FIRST,), "web-1": (SECOND,)}
    assert await pods_of(*WEB, SECOND) == {"web-1": ()}
    assert await pods_of(*WEB, NETWORK) == {"web-1": (SECOND,)}
    assert await pods_of(*WEB, "k8s:tier=front") == {}
