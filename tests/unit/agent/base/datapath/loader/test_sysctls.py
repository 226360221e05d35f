"""Forwarding on a host with a distribution's sysctls, in a network namespace."""

import os
import socket
import struct
import subprocess

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace, ip
from cilia.runtime.net.netns import inside
from laboratory.wait import block_until
from services.agent.base.datapath.loader import sysctls
from services.agent.base.datapath.loader.sysctls import NET, enable_forwarding, enable_ipv6

HOST, ROUTER = (f"cilia-sysctls{os.getpid()}.{name}" for name in ("host", "router"))


@pytest.fixture
def host():
    try:
        create_namespace(HOST)
        create_namespace(ROUTER, is_router=True)
        ip(f"-n {HOST}", [f"link add eth0 type veth peer name eth0 netns {ROUTER}", "link set eth0 up"])
        ip(f"-n {ROUTER}", ["link set eth0 up", "addr add fe80::1/64 dev eth0 nodad"])
        with inside(netns_path(HOST)):
            yield
    finally:
        delete_namespace(HOST)
        delete_namespace(ROUTER)


def read(name):
    return (NET / name).read_text().strip()


def default_route():
    return subprocess.check_output(["ip", "-n", HOST, "-6", "route", "show", "default"], text=True)


def advertise_router():
    with inside(netns_path(ROUTER)), socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as raw:
        raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        raw.sendto(struct.pack("!BBHBBH8x", 134, 0, 0, 64, 0, 1800), ("ff02::1", 0, 0, socket.if_nametoindex("eth0")))


def test_default_route_from_a_router_advertisement_survives_enabling_forwarding(host):
    block_until(lambda: advertise_router() or default_route())
    assert "net.ipv6.conf.all.forwarding" in enable_forwarding(["eth0"], ipv6=True)
    assert (read("ipv4/ip_forward"), read("ipv6/conf/eth0/forwarding")) == ("1", "1")
    assert "proto ra" in default_route()
    assert enable_forwarding(["eth0", "gone0"], ipv6=True) == []


def test_enabling_forwarding_does_not_turn_on_disabled_accept_ra(host):
    (NET / "ipv6/conf/all/forwarding").write_text("1")
    enable_forwarding(["eth0"], ipv6=True)
    assert read("ipv6/conf/eth0/accept_ra") == "1"


def test_ipv6_sysctls_are_unchanged_without_ipv6_pod_pool(host):
    enable_forwarding(["eth0"], ipv6=False)
    assert (read("ipv6/conf/all/forwarding"), read("ipv6/conf/eth0/accept_ra")) == ("0", "1")


def test_enabling_ipv6_on_one_device_does_not_affect_others(host):
    (NET / "ipv6/conf/all/disable_ipv6").write_text("1")
    enable_ipv6("eth0")
    assert (read("ipv6/conf/eth0/disable_ipv6"), read("ipv6/conf/lo/disable_ipv6")) == ("0", "1")


def test_sysctl_write_error_names_sysctl(host, monkeypatch):
    def refuse(*_):
        raise OSError(30, "Read-only file system")

    monkeypatch.setattr(sysctls.Path, "write_text", refuse)
    with pytest.raises(OSError, match=r"net\.ipv4\.conf\.all\.forwarding to 1: Read-only file system"):
        enable_forwarding([], ipv6=False)
