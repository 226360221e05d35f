"""The largest services that are accepted can be allocated, stored and published."""

import msgspec
import pytest

from cilia.model.balancing.choices import MAX_RANGES
from cilia.model.balancing.ports import MAX_PORTS
from cilia.model.balancing.services import MAX_ADDRESSES
from cilia.table.wire import BLOCK_BYTES, encode
from tests.unit.loadbalancer.world import World

ETCD_REQUEST_BYTES = 3 << 19
"""Default of etcd's --max-request-bytes."""


def ports(count: int) -> list[dict[str, object]]:
    return [
        {"name": f"media-{n}", "port": n, "protocol": "UDP", "targetPort": n} for n in range(10_000, 10_000 + count)
    ]


def manifest(**spec: object) -> dict[str, object]:
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {"ports": ports(1), **spec}}


LARGE = {
    "101 ports": manifest(ports=ports(101)),
    "ports": manifest(ports=ports(MAX_PORTS)),
    "node ports": manifest(type="NodePort", ports=ports(2768)),
    "addresses": manifest(externalIPs=[f"198.18.{n // 200}.{n % 200 + 1}" for n in range(MAX_ADDRESSES)]),
    "ranges": manifest(
        type="LoadBalancer", loadBalancerSourceRanges=[f"198.18.{n // 256}.{n % 256}/32" for n in range(MAX_RANGES)]
    ),
}


@pytest.mark.parametrize("name", LARGE)
def test_large_service_fits_one_etcd_transaction_and_one_nats_message(world: World, name: str) -> None:
    plan = world.apply(LARGE[name])
    assert len(msgspec.json.encode(plan.writes)) < ETCD_REQUEST_BYTES
    assert len(encode(world.row())) < BLOCK_BYTES


def test_endpoint_slice_backend_gets_all_ports_of_large_service(world: World) -> None:
    part = {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"name": each["name"], "port": each["port"], "protocol": "UDP"} for each in ports(MAX_PORTS)],
        "endpoints": [{"addresses": ["198.51.100.7"]}],
    }
    world.apply(LARGE["ports"], part)
    assert world.column("ports") == {"198.51.100.7": tuple(range(10_000, 10_000 + MAX_PORTS))}
