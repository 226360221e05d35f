"""Tests global Services under random changes. The merged backends equal a brute-force model's,
however events are batched, and the local backends are the same as without a mesh.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from random import Random

import msgspec
import pytest

from cilia.contracts.mesh import SharedBackend, Standing
from cilia.contracts.services import BackendKey, BackendState, Service, is_whole
from cilia.model.allocation.errors import BadObject
from cilia.store.kvstore import Event
from laboratory.balancing.manifests import Manifest
from services.loadbalancer.tables.cache import Cache
from tests.property.test_loadbalancer import check_same
from tests.unit.loadbalancer.mesh import GLOBAL, Mesh, key_of, shrink_maps
from tests.unit.loadbalancer.world import KEYS, finish, service

ENTRIES = 40
ADDRESSES = ("10.244.1.2", "198.51.100.1", *(f"10.9.0.{n}" for n in range(1, 7)), "fd00:9::1", "fd00:9::2")
PORTS = (("a", "TCP"), ("b", "TCP"), ("b", "UDP"))
WORSE = ("active", "terminating", "quarantined", "unready", "maintenance").index
Offer = tuple[str, SharedBackend, tuple[int, ...]]


def draw_service(random: Random, name: str) -> Manifest:
    pick = random.choice
    ports = [{"name": each, "protocol": protocol, "port": ord(each)} for each, protocol in PORTS]
    return service(
        name,
        pick([{}, GLOBAL, GLOBAL, GLOBAL | {"service.cilia.io/clusters": "b,d"}]),
        ports=pick((ports[:1], ports[:2], ports[::2])),
        selector=pick((None, {"app": "web"})),
        backends=pick((None, ["198.51.100.1"])),
        ipFamilyPolicy="PreferDualStack" if name == "x" else None,
    )


def act(mesh: Mesh, random: Random) -> None:
    pick, cluster, name = random.choice, random.choice("bbcd"), random.choice("xy")
    of, some = f"{pick(['shop'] * 7 + ['bank'])}/{name}", random.sample(ADDRESSES, random.randint(1, 6))
    ports = tuple((each, 6 if kind == "TCP" else 17, pick((1, 2))) for each, kind in random.sample(PORTS, 2))
    state = pick([BackendState.ACTIVE] * 3 + [*BackendState])
    acts: list[Callable[[], object]] = [
        *[lambda: mesh.share(cluster, *some, of=of, ports=ports, state=state)] * 4,
        *[lambda: mesh.withdraw(cluster, *some, of=of)] * 3,
        *[lambda: mesh.apply(draw_service(random, name))] * 2,
        lambda: mesh.write({key_of(cluster, some[0], of): b"\xff"}),
        lambda: mesh.stand(cluster, is_draining=pick((True, False))),
        lambda: mesh.write({KEYS.standings + cluster: None}),
        lambda: mesh.pod(pick((2, 3))),
        lambda: mesh.remove_pod(pick((2, 3))),
        lambda: random.random() < 0.3 and mesh.delete(name),
    ]
    with suppress(BadObject):
        pick(acts)()


def offers_to(mesh: Mesh, name: str, row: Service) -> list[Offer]:
    """Return what a service has a use for, by looking at every key."""
    found = []
    for key, record in mesh.records.items():
        if key.startswith(KEYS.remote_backends) and record.value != b"\xff" and row.balancing.is_global:
            cluster, shared = key.split("/")[-4], msgspec.json.decode(record.value, type=SharedBackend)
            ports = tuple(sum(n for *named, n in shared.ports if named == [at.name, at.protocol]) for at in row.ports)
            is_wanted = shared.service == name and (cluster in row.balancing.clusters or not row.balancing.clusters)
            if is_wanted and any(ports) and any((":" in each) == (":" in shared.address) for each in row.cluster_ips):
                found.append((cluster, shared, ports))
    return found


def within(offers: list[Offer], limit: int) -> list[Offer]:
    kept, seen = [], Counter[tuple[str, bool]]()
    for offer in sorted(offers, key=lambda each: (each[0], WORSE(each[1].state), each[1].address)):
        seen[queue := (offer[0], ":" in offer[1].address)] += 1
        kept += [offer] if seen[queue] <= limit else []
    return kept


def expected(mesh: Mesh, alone: Cache) -> dict[BackendKey, tuple[str, str]]:
    """Return the cluster and the state of each remote backend."""
    services, own = alone.tables.services, alone.tables.backends
    offers = {name: offers_to(mesh, name, row) for name, row in services.items()}
    room = max(ENTRIES // 2 - sum(map(bool, (port for key in own for port in key.ports))), 0)
    limit = next(
        limit
        for limit in (16, 8, 4, 2, 1, 0)
        if sum(len(within(some, limit)) * len(services[name].ports) for name, some in offers.items()) <= room
    )
    found, taken = {}, {(key.service, key.address) for key in own}
    for cluster, shared, ports in (each for some in offers.values() for each in within(some, limit)):
        if (shared.service, shared.address) not in taken:
            taken.add((shared.service, shared.address))
            standing = mesh.records.get(KEYS.standings + cluster)
            drains = standing and msgspec.json.decode(standing.value, type=Standing).is_draining
            state = "terminating" if drains and shared.state == "active" else shared.state
            found[BackendKey(shared.service, shared.address, ports)] = cluster, state
    return found


@pytest.mark.parametrize("seed", range(4))
def test_global_service_merged_backends_match_reference_model(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    shrink_maps(monkeypatch, ENTRIES)
    mesh, random, lagging, alone = Mesh(), Random(seed), Cache(KEYS), Cache(KEYS)
    heard, seen, levels = 0, 0, set()
    for _ in range(200):
        act(mesh, random)
        news: list[Event] = mesh.events[seen:]
        seen += len(news)
        finish(alone.apply_events(each for each in news if not each.key.startswith(KEYS.mesh)))
        rows = {key: row for key, row in mesh.tables.backends.items() if row}
        assert {key: row for key, row in rows.items() if not row.cluster} == alone.tables.backends
        assert {key: (row.cluster, row.state) for key, row in rows.items() if row.cluster} == expected(mesh, alone)
        assert mesh.cache.tables.demand == alone.tables.demand
        assert all(is_whole(mesh.row(name), mesh.backends(name[5:]).values()) for name in alone.tables.services)
        levels.add(mesh.cache.tables.quota.level)
        if random.random() < 0.15:
            finish(lagging.apply_events(mesh.events[heard:]))
            heard = seen
            for other in (lagging, mesh.restarted()):
                check_same(mesh, other)
                assert other.tables.left_out == mesh.cache.tables.left_out
    assert len(levels) > 2
    mesh.delete(*mesh.cache.catalog.objects)
    assert (mesh.tables, mesh.cache.tables.left_out, any(mesh.cache.tables.quota.required_entries)) == (
        ({}, {}),
        {},
        False,
    )
