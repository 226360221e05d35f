"""Waiting for descriptors, whatever their numbers."""

import fcntl
import os
import resource
import socket
from contextlib import suppress

import pytest

from cilia.runtime.net.readiness import readable, writable


@pytest.fixture
def pair():
    """Two connected sockets with descriptors that ``select.select`` refuses."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    one, other = socket.socketpair()
    with one, other:
        high = [socket.socket(fileno=fcntl.fcntl(each, fcntl.F_DUPFD_CLOEXEC, 1024)) for each in (one, other)]
    with high[0], high[1]:
        yield high
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def test_only_socket_with_data_is_readable(pair):
    assert readable(pair, -1) == []
    pair[0].send(b"x")
    assert readable(pair, None) == [pair[1]]
    assert readable([each.fileno() for each in pair]) == [pair[1].fileno()]


def test_full_socket_is_not_writable(pair):
    assert writable(pair) == pair
    with suppress(BlockingIOError):
        while True:
            pair[0].send(bytes(65536), socket.MSG_DONTWAIT)
    assert writable(pair) == [pair[1]]


def test_end_of_pipe_is_readable_and_closed_descriptor_is_error():
    reader, writer = os.pipe()
    os.close(writer)
    assert readable([reader]) == [reader]
    os.close(reader)
    with pytest.raises(OSError, match=f"descriptor {reader} is closed"):
        readable([reader])
