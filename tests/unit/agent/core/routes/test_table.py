"""Tests the netlink encoding of route requests and dumps, and the error reported for each route."""

import errno
import socket
from collections.abc import Iterator, Sequence
from ipaddress import ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.runtime.netlink.rtnetlink import NLM_F_CREATE, NLM_F_REPLACE, Request, attribute, attributes
from services.agent.core.routes import table as module
from services.agent.core.routes.desired import Network, Route
from services.agent.core.routes.table import (
    PROTOCOL,
    RTA_DST,
    RTA_GATEWAY,
    RTM_DELROUTE,
    RTM_GETROUTE,
    RTM_NEWROUTE,
    RTMSG,
    RouteTable,
    matches_desired,
)

BLOCK, BLOCK6 = ip_network("10.1.1.0/26"), ip_network("fd00:1::/120")
BOOT = 3
"""Protocol number of somebody else's routes."""


class KernelNetlink:
    """Routing table of a kernel behind the socket; keeps routes as the bytes of their requests."""

    def __init__(self) -> None:
        self.routes: dict[tuple[int, bytes, int], bytes] = {}
        self.unreachable: set[bytes] = set()
        self.flags: set[int] = set()
        self.closed = False

    def close(self) -> None:
        self.closed = True

    def call_many(self, requests: Sequence[Request]) -> list[int]:
        return [self._call(request) for request in requests]

    def _call(self, request: Request) -> int:
        family, length = RTMSG.unpack_from(request.body)[:2]
        found = attributes(request.body[RTMSG.size :])
        key = family, found[RTA_DST], length
        if request.kind == RTM_DELROUTE:
            return 0 if self.routes.pop(key, None) else errno.ESRCH
        assert request.kind == RTM_NEWROUTE
        self.flags.add(request.flags)
        if found[RTA_GATEWAY] in self.unreachable:
            return errno.ENETUNREACH
        self.routes[key] = request.body
        return 0

    def dump(self, kind: int, body: bytes) -> Iterator[bytes]:
        assert kind == RTM_GETROUTE
        family = RTMSG.unpack_from(body)[0]
        yield from (payload for (of, _, _), payload in self.routes.items() if of == family)


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> KernelNetlink:
    made = KernelNetlink()
    monkeypatch.setattr(module, "RtNetlink", lambda: made)
    return made


def test_ipv4_and_ipv6_routes_round_trip_through_netlink(kernel: KernelNetlink) -> None:
    table = RouteTable()
    routes: dict[Network, Route] = {
        BLOCK: Route("169.254.1.1", 7, "10.1.0.1", onlink=True),
        BLOCK6: Route("2001:db8::9"),
    }
    assert table.write(dict(routes)).refused == {}
    assert table.read() == routes
    assert kernel.flags == {NLM_F_CREATE | NLM_F_REPLACE}
    table.write({BLOCK: None})
    assert table.read().keys() == {BLOCK6}


addresses4 = st.integers(0, 2**32 - 1)


@given(
    st.dictionaries(
        st.builds(lambda address, length: ip_network((address, length), strict=False), addresses4, st.integers(1, 32)),
        st.builds(
            Route, st.ip_addresses(v=4).map(str), st.integers(0, 99), st.just("") | st.just("10.1.0.1"), st.booleans()
        ),
    )
)
def test_arbitrary_routes_round_trip_through_netlink(routes: dict[Network, Route]) -> None:
    kernel = KernelNetlink()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "RtNetlink", lambda: kernel)
        table = RouteTable()
    table.write(dict(routes))
    assert table.read() == routes


def test_route_dump_omits_third_party_routes(kernel: KernelNetlink) -> None:
    head = RTMSG.pack(socket.AF_INET, 26, 0, 0, 254, BOOT, 0, 1, 0)
    kernel.routes[socket.AF_INET, BLOCK.network_address.packed, 26] = head + attribute(
        RTA_DST, BLOCK.network_address.packed
    )
    assert RouteTable().read() == {}


def test_route_dump_includes_cilia_route_without_gateway(kernel: KernelNetlink) -> None:
    head = RTMSG.pack(socket.AF_INET, 0, 0, 0, 254, PROTOCOL, 0, 6, 0)
    kernel.routes[socket.AF_INET, b"", 0] = head
    assert RouteTable().read() == {ip_network("0.0.0.0/0"): Route("")}


def test_route_batch_reports_error_per_rejected_route_and_installs_the_rest(kernel: KernelNetlink) -> None:
    kernel.unreachable.add(bytes((192, 0, 2, 9)))
    result = RouteTable().write({BLOCK: Route("192.0.2.9"), BLOCK6: Route("2001:db8::9")})
    assert (result.refused, result.full) == ({BLOCK: "Network is unreachable"}, "")
    assert len(kernel.routes) == 1


def test_deleting_missing_route_succeeds(kernel: KernelNetlink) -> None:
    assert RouteTable().write({BLOCK: None}).refused == {}


def test_closing_route_table_closes_netlink_socket(kernel: KernelNetlink) -> None:
    RouteTable().close()
    assert kernel.closed


@pytest.mark.parametrize(
    ("present", "wanted", "same"),
    [
        (Route("192.0.2.2", 5), Route("192.0.2.2"), True),
        (Route("192.0.2.2", 5), Route("192.0.2.2", 5), True),
        (Route("192.0.2.2", 5), Route("192.0.2.2", 6), False),
        (Route("192.0.2.2", 5), Route("192.0.2.3"), False),
        (Route("192.0.2.2", 5, "10.1.0.1"), Route("192.0.2.2"), False),
        (Route("192.0.2.2", 5, onlink=True), Route("192.0.2.2"), False),
    ],
)
def test_route_comparison_allows_only_device_to_be_unspecified(present: Route, wanted: Route, same: bool) -> None:
    assert matches_desired(present, wanted) is same
