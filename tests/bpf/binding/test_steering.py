"""Tests how bpf/proxy.c steers connections to a listener. A plain socket replaces Envoy, so that
the tests on other kernel versions do not need Envoy.
"""

import os
import socket
from contextlib import ExitStack, closing
from ipaddress import IPv6Address

import pytest

from cilia.abi import maps
from cilia.abi.structs import HandshakeKey
from cilia.envoy.processes import EnvoyRecord
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadOptions, load
from cilia.runtime.net.netns import inside, new_netns
from cilia.runtime.netlink import requests
from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.proxy.access_pipe import ENVOY_DIRECTORY
from services.proxy.process import EnvoyProcess
from services.proxy.steering import Steering


@pytest.mark.parametrize(("family", "mapped"), [(socket.AF_INET, "::ffff:127.0.0.1"), (socket.AF_INET6, "::1")])
def test_tcp_connection_is_steered_to_proxy_only_if_listed_in_handshake_map(pins, tmp_path, family, mapped):
    address, packed = mapped.removeprefix("::ffff:"), IPv6Address(mapped).packed
    with ExitStack() as stack:
        stack.callback(os.close, netns := new_netns())
        stack.callback(os.close, pidfd := os.pidfd_open(os.getpid()))
        stack.enter_context(inside(f"/proc/self/fd/{netns}"))
        stack.enter_context(RtNetlink()).call(*requests.set_up(requests.LOOPBACK))
        loaded = stack.enter_context(load(OBJECTS_DIR / "proxy.o", LoadOptions(pin_directory=pins)))
        stack.enter_context(loaded.map(maps.HANDSHAKES)).update(HandshakeKey(packed, packed, 5000, 80), 3)
        listener = stack.enter_context(socket.create_server((address, 999), family=family))
        (tmp_path / ENVOY_DIRECTORY).mkdir()
        process = EnvoyProcess(tmp_path, 0, EnvoyRecord(pid=os.getpid(), birth="", fingerprint="", workers=1), pidfd)
        steering = stack.enter_context(closing(Steering(pins)))
        assert steering.steer(process, {(2, family): 999})
        steering.attach(netns)
        with socket.create_connection((address, 80), source_address=(address, 5000)), listener.accept()[0] as accepted:
            assert accepted.getsockname()[1] == 80
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((address, 999))
