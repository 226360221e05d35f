"""Compares the short computation of a plain Service's map entries with the general one."""

from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.services import Backend, BackendKey, BackendState, Balancing, Service, ServicePort, ServiceType
from laboratory.service_maps import HERE
from services.agent.core.balancer.desired import build_any_entries, build_entries, build_plain_entries
from services.agent.core.balancer.directory import ServiceView

PORTS = (ServicePort("a", 6, 80), ServicePort("b", 6, 443), ServicePort("c", 17, 80))
CLUSTER_IPS = ("10.96.0.1", "fd00:96::1")
ADDRESSES = ("10.0.0.9", "10.0.0.10", "10.1.0.1", "fd00::1", "fd00::2")
STATES = [each for each in BackendState if each is not BackendState.QUARANTINED]


def plain_view(seed: int) -> ServiceView:
    random = Random(seed)
    ports, addresses = (random.sample(PORTS, random.randint(1, 3)), random.sample(CLUSTER_IPS, random.randint(1, 2)))
    backends = {
        BackendKey("a/b", address, tuple(random.choices((0, 255, 256), k=len(ports)))): Backend(
            1, random.choice(STATES), node=random.choice(("", HERE.node)), zone=random.choice(("", HERE.zone))
        )
        for address in random.choices(ADDRESSES, k=random.randrange(9))
    }
    return ServiceView(Service(seed + 1, 1, ServiceType.CLUSTER_IP, tuple(ports), tuple(addresses)), backends)


def test_plain_service_gets_the_entries_of_the_general_computation() -> None:
    for view in map(plain_view, range(500)):
        assert build_plain_entries(view) == build_any_entries(view, HERE), view


def test_exposed_plain_service_gets_the_entries_of_the_general_computation() -> None:
    exposing = HERE._replace(exposes_cluster_ips=True)
    for view in map(plain_view, range(50)):
        assert build_entries(view, exposing) == build_any_entries(view, exposing) != build_entries(view, HERE), view


def test_plain_service_with_many_backends_gets_the_entries_of_the_general_computation() -> None:
    backends = {BackendKey("a/b", f"fd00::{each}", (1, 2, 3)): Backend(1) for each in range(300)}
    view = ServiceView(Service(1, 1, ServiceType.CLUSTER_IP, PORTS, CLUSTER_IPS), backends)
    assert build_plain_entries(view) == build_any_entries(view, HERE)


@pytest.mark.parametrize(
    ("of_service", "of_backends"),
    [
        ({"cluster_ips": ()}, {}),
        ({"external_ips": ("192.0.2.1",)}, {}),
        ({"balancer_ips": ("192.0.2.1",)}, {}),
        ({"balancing": Balancing(rejects=False)}, {}),
        ({"ports": (ServicePort("", 6, 80, node_port=30_000),)}, {}),
        ({"ports": (ServicePort("", 6, 80, host_port=80),)}, {}),
        ({}, {"state": BackendState.QUARANTINED}),
        ({}, {"weight": 7}),
        ({}, {"cluster": "other"}),
        ({}, {"is_leaving": True}),
    ],
)
def test_service_with_one_option_keeps_its_effect(of_service: dict[str, Any], of_backends: dict[str, Any]) -> None:
    for service, backends, *_ in map(plain_view, range(30)):
        rows = {key: replace(row, **of_backends) for key, row in backends.items()}
        view = ServiceView(replace(service, **of_service), rows)
        assert build_entries(view, HERE) == build_any_entries(view, HERE), view


@pytest.mark.parametrize("row", [Backend(1, for_zones=("south",)), Backend(1, for_nodes=("there",))])
def test_service_with_topology_hints_is_not_plain(row: Backend) -> None:
    assert build_plain_entries(plain_view(0)._replace(backends={BackendKey("a/b", "10.0.0.1", (1, 2, 3)): row})) is None
