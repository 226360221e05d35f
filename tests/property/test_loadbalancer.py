"""Tests the loadbalancer under random changes and corruption. Its tables equal a full
recomputation, however events are batched, and no two Services share a frontend.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any

import msgspec
import pytest

from cilia.contracts.labels import NAMESPACE, from_canonical
from cilia.contracts.services import is_whole
from cilia.contracts.tables import Endpoint
from cilia.model.allocation.catalog import pool_with
from cilia.model.allocation.errors import BadObject
from laboratory.balancing.manifests import Manifest
from services.loadbalancer.tables.cache import Cache
from tests.unit.loadbalancer.world import CHECKED, KEYS, SHARED, World, endpoint_slice, finish, pool, service

NAMES = "abcd"
ADDRESSES = ("10.244.1.2", "10.244.2.3", "10.244.3.2", "10.244.9.2", "192.0.2.3", "198.51.100.1", "198.51.100.2")
LABELS: tuple[dict[str, Any], ...] = ({"app": "web"}, {"app": "db"}, {"app": "web", "tier": "a"}, {"tier": "a"})


def draw_service(random: Random, name: str) -> Manifest:
    pick, is_balancer = random.choice, random.random() < 0.6
    port = {"name": "tcp", "port": pick((80, 81, 8080))} | pick([{}] * 5 + [{"hostPort": 31385}])
    return service(
        name,
        pick([{}, CHECKED]) | (pick([{}, SHARED]) if is_balancer else {}),
        type="LoadBalancer" if is_balancer else pick(("ClusterIP", "NodePort")),
        ports=[port],
        selector=pick([None, *LABELS]),
        backends=random.sample(ADDRESSES, random.randrange(3)) or None,
        ipFamilyPolicy=pick((None, "PreferDualStack")),
        clusterIP=pick([None] * 5 + ["10.96.0.3"]),
        externalIPs=pick([None] * 5 + [["203.0.113.2"]]),
        loadBalancerIP=pick([None] * 5 + ["203.0.113.1"]) if is_balancer else None,
        externalTrafficPolicy=pick((None, None, "Local")) if is_balancer else None,
    )


def act(world: World, random: Random) -> None:
    pick, node, number = random.choice, random.randint(1, 3), random.randint(2, 4)
    name, some = pick(NAMES), random.sample(ADDRESSES, 3)
    acts: list[Callable[[], object]] = [
        lambda: world.apply(*(draw_service(random, each) for each in random.sample(NAMES, pick((1, 2))))),
        lambda: world.pod(number, node, at=pick((2, 3)), namespace=pick(("shop", "shop", "bank")), **pick(LABELS)),
    ] * 3
    acts += [
        lambda: world.apply(endpoint_slice(*some, of=name, name=pick("xy"), ready=pick((True, False)))),
        lambda: world.apply(pool(1, node, announce=pick((True, False)), disabled=random.random() < 0.2)),
        lambda: world.delete(pick([name, *world.cache.catalog.objects])),
        lambda: world.remove_pod(number, node),
        lambda: world.node(node, pick(("east", "west")), *pick([[], ["10.244.9.0/26"]])),
        lambda: world.write({pick((f"{KEYS.nodes}n{node}", f"{KEYS.identities}{254 + number}")): None}),
        lambda: world.silence(f"n{node}", pick((True, False))),
        lambda: world.mark(pick(list(world.column("pod", name)) or some), pick(("active", "terminating")), node, name),
        lambda: world.report(f"n{node}", *some, passes=random.random() < 0.3),
        world.collect,
    ]
    with suppress(BadObject):
        pick(acts)()


def expected_addresses(world: World, name: str) -> set[str]:
    """Return a service's backends by looking at every pod."""
    spec, parts = world.cache.catalog.specs[name], world.cache.catalog.slices[name].values()
    found = {each.address for listed in (spec.backends, *(part.backends for part in parts)) for each in listed}
    for record in world.records.values():
        if spec.selector and record.key.startswith(KEYS.endpoints):
            pod = msgspec.json.decode(record.value, type=Endpoint)
            identity = world.records.get(KEYS.identity(pod.identity))
            labels = {each[1:] for each in from_canonical(identity.value.decode() if identity else "")}
            if labels >= {*spec.selector.items(), (NAMESPACE, "shop")}:
                found |= {pod.ipv4, pod.ipv6} if spec.prefers_dual_stack else {pod.ipv4}
    return found


def check_services(world: World) -> None:
    held = Counter[object]()
    for name, spec in world.cache.catalog.specs.items():
        row, backends = world.row(name), world.backends(spec.name)
        assert is_whole(row, backends.values())
        assert {key.address for key in backends} == expected_addresses(world, name)
        assert all(pool_with(world.cache.catalog.pools.values(), each) for each in row.balancer_ips)
        (port,) = row.ports
        held.update(filter(None, (row.id, *row.cluster_ips, port.node_port, port.host_port, row.health_port)))
        held.update((address, port.port) for address in row.balancer_ips + row.external_ips)
        held.update(() if spec.sharing_key else row.balancer_ips)
    assert set(held.values()) <= {1}


def check_same(world: World, cache: Cache) -> None:
    assert cache.tables.services == world.tables.services
    assert cache.tables.backends == world.tables.backends
    assert cache.tables.demand == world.cache.tables.demand
    assert cache.catalog.holders.keys() == world.cache.catalog.holders.keys()


@pytest.mark.parametrize("seed", range(6))
def test_incremental_load_balancer_state_equals_full_recomputation(seed: int) -> None:
    world, random = World(cluster_networks=("10.96.0.0/29", "fd00:96::/125")), Random(seed)
    lagging, heard, most = Cache(KEYS), 0, 0
    for _ in range(200):
        act(world, random)
        check_services(world)
        most = max(most, len(world.tables.backends))
        if random.random() < 0.3:
            damaged = world.records[random.choice(list(world.records))]
            check_same(world, world.restarted())
            world.write({damaged.key: b"\xff"})
            finish(lagging.apply_events(world.events[heard:]))
            heard = len(world.events)
            check_same(world, lagging)
            world.write({damaged.key: damaged.value})
    assert most > 5
    world.delete(*world.cache.catalog.objects)
    assert (world.tables, world.cache.catalog.holders, world.collect()) == (({}, {}), {}, 0)
    assert not any(world.cache.tables.demand)
