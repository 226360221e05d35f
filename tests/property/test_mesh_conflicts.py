"""Tests random sequences of mesh connections: no two clusters ever share an ID, name or address,
and no cluster is rejected without a conflict.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Network
from itertools import permutations
from typing import Any

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.mesh import Membership, Remote
from cilia.contracts.mesh_service import Connect, Disconnect
from cilia.contracts.tables import Pool
from cilia.runtime.errors import BadConfig, Refused
from services.ipam.pool_store import store_pools
from services.ipam.pools import parse_pools
from tests.fakes.clock import in_fake_time, settle
from tests.fakes.etcd import FakeEtcd
from tests.unit.mesh.home import claims
from tests.unit.mesh.replica import KEYS, Replica, populated, replica
from tests.unit.mesh.test_connections import stored

NAMES = st.sampled_from("abcde")
NETWORKS = st.builds(
    lambda number, length: str(IPv4Network((10 << 24 | number << 16, length), strict=False)),
    st.integers(0, 11),
    st.sampled_from([16, 16, 15, 14]),
)
CLAIMS = st.builds(claims, NAMES, st.integers(1, 6), NETWORKS, nodes=st.just("192.0.0.0/16") | NETWORKS)
ACTS = st.one_of(
    CLAIMS, CLAIMS.map(lambda each: each), st.builds(Disconnect, NAMES, st.sampled_from([0, 60])), NETWORKS
)


def addresses(networks: Iterable[str]) -> set[int]:
    """Return the first 16 bits of all addresses."""
    return {int(part[0]) >> 16 for each in networks for part in IPv4Network(each).subnets(new_prefix=16)}


def takes_from(one: Membership, other: Membership) -> bool:
    is_namesake = one.name == other.name or one.numbering == other.numbering
    return is_namesake or bool(addresses(one.pod_networks) & addresses(other.pod_networks + other.node_networks))


def is_sound(clusters: list[Membership]) -> bool:
    return not any(takes_from(*pair) for pair in permutations(clusters, 2))


def clusters_of(etcd: FakeEtcd) -> list[Membership]:
    pools = (msgspec.json.decode(etcd.value(key) or b"", type=Pool).cidr for key in etcd.keys(KEYS.pools))
    return [claims("a", 1, *pools), *(each.membership for each in stored(etcd).values())]


def may_connect(etcd: FakeEtcd, candidate: Membership) -> bool:
    former = stored(etcd)[candidate.name].membership if candidate.name in stored(etcd) else candidate
    is_kept = former.numbering == candidate.numbering and addresses(former.pod_networks) <= addresses(
        candidate.pod_networks
    )
    ours, *others = clusters_of(etcd)
    return is_kept and is_sound([ours, candidate, *(each for each in others if each.name != candidate.name)])


async def perform(etcd: FakeEtcd, one: Replica, act: Any) -> bool:
    with suppress(Refused, BadConfig):
        if isinstance(act, Membership):
            await one.connections.connect(Connect(Remote(act, ("b:2378",))))
        elif isinstance(act, Disconnect):
            await one.connections.disconnect(act)
        else:
            await store_pools(etcd, KEYS, parse_pools([f"p{min(addresses([act]))}={act}/24"]))
        return True
    return False


async def slowly(txn: Any, request: Any) -> Any:
    """Carry a transaction out after all others have judged theirs."""
    await asyncio.sleep(0.001)
    return await txn(request)


@settings(max_examples=60)
@given(st.lists(st.lists(ACTS, min_size=1, max_size=3), min_size=3, max_size=8))
def test_concurrent_mesh_connects_never_admit_conflicting_clusters(rounds: list[list[Any]]) -> None:
    @in_fake_time
    async def run() -> None:
        etcd = populated()
        etcd.txn = partial(slowly, etcd.txn)  # type: ignore[method-assign]
        async with replica(etcd, leading=False) as one:
            for acts in rounds:
                expected = [may_connect(etcd, acts[0])] if len(acts) == 1 and isinstance(acts[0], Membership) else None
                outcomes = await asyncio.gather(*(perform(etcd, one, act) for act in acts))
                assert expected in (None, outcomes)
                assert is_sound(clusters_of(etcd))
                await settle()

    run()
