"""Fixtures that load the data plane once and give each Service test a fresh setup."""

from collections.abc import Iterator

import pytest

from cilia.abi import maps
from cilia.kernel.datapath.features import reads_kernel_context
from laboratory.datapath.rig import EGRESS, INGRESS, SIZES, A, B, Node, empty, node, populate, reset
from laboratory.service_maps import set_services
from tests.bpf.internal.scene import MTU, Scene

LONG_SECOND = 100_000
"""Ticks for which a front stands in: no busy machine lets them pass within a test."""


@pytest.fixture(scope="package")
def loaded() -> Iterator[Node]:
    variables = {
        "masquerades": 1,
        "overlay_mtu": MTU,
        "ticks_per_second": LONG_SECOND,
        "reads_offload": reads_kernel_context(),
    }
    small = (maps.FRONTENDS, maps.SLOTS, maps.MAGLEV, maps.BACKENDS, maps.LOADS, maps.AFFINITY)
    with node(variables=variables, max_entries=SIZES | {layout.name: 4096 for layout in small}) as made:
        yield made


@pytest.fixture(params=["IPv4", "IPv6"])
def tcp(loaded: Node, request: pytest.FixtureRequest) -> Scene:
    reset(loaded)
    populate(loaded)
    set_services(loaded.objects)
    with loaded.objects.map(maps.LOADS) as loads, loaded.objects.map(maps.AFFINITY) as affinity:
        empty(loads)
        empty(affinity)
    for pod in (A, B):
        loaded.allow(pod, EGRESS)
        loaded.allow(pod, INGRESS)
    return Scene(loaded, request.param == "IPv6")


@pytest.fixture
def udp(tcp: Scene) -> Scene:
    return Scene(tcp.node, tcp.is_ipv6, is_tcp=False)


@pytest.fixture(params=["TCP", "UDP"])
def scene(tcp: Scene, udp: Scene, request: pytest.FixtureRequest) -> Scene:
    return tcp if request.param == "TCP" else udp
