"""Tests netlink attribute padding, and that each request of a batch gets its own result."""

import errno
import socket
from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.runtime.netlink.requests import RTM_GETLINK, RTM_NEWLINK, delete_link, sync_link_state
from cilia.runtime.netlink.rtnetlink import (
    BATCH_SIZE,
    DUMP_ATTEMPTS,
    HEADER,
    NLM_F_DUMP_INTR,
    NLMSG_DONE,
    RtNetlink,
    attribute,
    attributes,
)

LOOPBACK = 1
NOBODY = 2**31 - 1
NLM_F_MULTI = 2


def test_netlink_attribute_is_padded_and_has_correct_length() -> None:
    assert attribute(3, b"eth0\0") == b"\x09\x00\x03\x00eth0\0\0\0\0"
    assert attribute(3, b"") == b"\x04\x00\x03\x00"


@given(st.dictionaries(st.integers(0, 0x3FFF), st.binary(max_size=40), max_size=10))
def test_netlink_attributes_round_trip(given_attributes: dict[int, bytes]) -> None:
    packed = b"".join(attribute(kind, payload) for kind, payload in given_attributes.items())
    assert len(packed) % 4 == 0
    assert attributes(packed) == given_attributes


@pytest.mark.parametrize("payload", [b"", b"\x01", b"\x01\x00\x02\x00", b"\x00\x00\x00\x00abcd"])
def test_malformed_netlink_attribute_stops_parsing(payload: bytes) -> None:
    assert attributes(payload) == {}


@given(st.binary(max_size=64))
def test_netlink_attribute_parser_never_raises_on_random_bytes(payload: bytes) -> None:
    attributes(payload)


def test_each_netlink_request_of_a_batch_has_an_error_of_its_own() -> None:
    with RtNetlink() as netlink:
        found = netlink.call_many([sync_link_state(LOOPBACK), sync_link_state(NOBODY), sync_link_state(LOOPBACK)])
    assert found == [0, errno.ENODEV, 0]


def test_netlink_requests_spanning_several_batches_are_answered_in_order() -> None:
    odd = [sync_link_state(LOOPBACK if each % 2 else NOBODY) for each in range(2 * BATCH_SIZE + 3)]
    with RtNetlink() as netlink:
        assert netlink.call_many(odd) == [0 if each % 2 else errno.ENODEV for each in range(2 * BATCH_SIZE + 3)]
        assert netlink.call_many([]) == []


def test_failed_netlink_request_raises_kernel_errno() -> None:
    with RtNetlink() as netlink:
        netlink.call(*sync_link_state(LOOPBACK))
        with pytest.raises(OSError, match="No such device") as caught:
            netlink.call(*sync_link_state(NOBODY))
    assert caught.value.errno == errno.ENODEV


def test_netlink_socket_is_reusable_after_complete_dump() -> None:
    body = sync_link_state(0).body
    with RtNetlink() as netlink:
        first = [int.from_bytes(payload[4:8], "little") for payload in netlink.dump(RTM_GETLINK, body)]
        again = [int.from_bytes(payload[4:8], "little") for payload in netlink.dump(RTM_GETLINK, body)]
    assert LOOPBACK in first
    assert first == again
    assert socket.if_nametoindex("lo") == LOOPBACK


def test_netlink_deletion_of_missing_device_fails() -> None:
    with RtNetlink() as netlink:
        (error,) = netlink.call_many([delete_link("no-such-device")])
    assert error in (errno.ENODEV, errno.EPERM)


class ChangingKernel:
    """A socket behind which something changes during the first dumps, as the kernel's flag says."""

    def __init__(self, disturbed: int) -> None:
        self.disturbed = disturbed
        self.dumps = 0
        self._sequence = 0

    def send(self, request: bytes) -> None:
        _, _, _, self._sequence, _ = HEADER.unpack_from(request)
        self.dumps += 1

    def recv(self, _size: int) -> bytes:
        flags = NLM_F_MULTI | (NLM_F_DUMP_INTR if self.dumps <= self.disturbed else 0)
        answer, end = b"dump%04d" % self.dumps, bytes(4)
        return b"".join(
            HEADER.pack(HEADER.size + len(payload), kind, flags, self._sequence, 0) + payload
            for kind, payload in ((RTM_NEWLINK, answer), (NLMSG_DONE, end))
        )

    def close(self) -> None:
        pass


def test_interrupted_netlink_dump_is_retried() -> None:
    with RtNetlink() as netlink:
        netlink._socket.close()
        netlink._socket = cast(socket.socket, ChangingKernel(disturbed=2))
        assert netlink.dump(RTM_GETLINK, b"") == [b"dump0003"]


def test_repeatedly_interrupted_netlink_dump_raises_error() -> None:
    kernel = ChangingKernel(disturbed=1000)
    with RtNetlink() as netlink:
        netlink._socket.close()
        netlink._socket = cast(socket.socket, kernel)
        with pytest.raises(BlockingIOError, match="kept interrupting the netlink dump"):
            netlink.dump(RTM_GETLINK, b"")
    assert kernel.dumps == DUMP_ATTEMPTS
