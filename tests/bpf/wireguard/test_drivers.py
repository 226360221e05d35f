"""Tests the kernel and userspace WireGuard drivers against real devices."""

import os
import shutil
import signal
import socket
import subprocess
import sys
from base64 import b64encode
from contextlib import suppress
from pathlib import Path

import pytest

from cilia.runtime.netlink.requests import set_up
from cilia.runtime.netlink.rtnetlink import RtNetlink
from laboratory.datapath.wireguard import count_packets
from laboratory.wait import block_until
from services.agent.features.wireguard import kernel
from services.agent.features.wireguard.driver import Peer
from services.agent.features.wireguard.userspace import UserspaceDriver

DEVICE, PORT = "cilia_wg0", 51871
only_userspace = pytest.mark.parametrize("program", ["userspace"], indirect=True)


def random_key():
    return b64encode(os.urandom(32)).decode()


def read(host):
    with host.entered():
        return host.driver.read(DEVICE)


def create(host):
    with host.entered():
        host.driver.create(DEVICE)
        host.driver.generate_key(DEVICE)
        host.driver.set_port(DEVICE, PORT)
    return read(host).public_key


def write(host, changes):
    with host.entered():
        host.driver.write_peers(DEVICE, changes)


def find_daemons(host):
    found = []
    for link in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (link / "cwd").readlink() == host.directory:
                found.append(int(link.name))
    return found


def test_wireguard_device_starts_without_key_and_its_deletion_is_idempotent(hosts):
    driver = hosts[0].driver
    with hosts[0].entered():
        assert driver.read(DEVICE) is None
        driver.create(DEVICE)
        assert driver.read(DEVICE).public_key == ""
        with pytest.raises(FileExistsError, match=DEVICE):
            driver.create(DEVICE)
        keys = set()
        for _ in range(2):
            driver.generate_key(DEVICE)
            keys.add(driver.read(DEVICE).public_key)
        assert [len(key) for key in keys] == [44, 44]
        for _ in range(2):
            driver.delete(DEVICE)
            assert driver.read(DEVICE) is None


def test_large_wireguard_peer_update_is_split_into_multiple_messages(hosts):
    host = hosts[0]
    create(host)
    peers = {
        random_key(): Peer("192.0.2.2", number, frozenset({f"10.0.{number >> 8}.{number & 255}", f"fd00::{number}"}))
        for number in range(1, 700)
    }
    removed, replaced, large, *_ = peers
    peers[large] = Peer("192.0.2.2", 1, frozenset(f"fd01:{number}::/32" for number in range(1, 2000)))
    write(host, peers)
    assert read(host).peers == peers
    changes = {random_key(): peers.pop(removed), replaced: Peer("192.0.2.3", 2, frozenset())}
    write(host, changes | {removed: None, random_key(): None})
    assert read(host).peers == peers | changes


def test_wireguard_handshake_starts_immediately_after_link_up(hosts):
    one, two = hosts
    keys = {host: create(host) for host in hosts}
    for host, other in (hosts, hosts[::-1]):
        write(host, {keys[other]: Peer(other.address, PORT, frozenset({f"10.0.0.{other.number}"}))})
        host.ip(f"address add 10.0.0.{host.number}/24 dev {DEVICE}")
        assert read(host).handshakes == {}
    for host, peers in ((two, []), (one, [keys[two], random_key()])):
        with host.entered(), RtNetlink() as netlink:
            netlink.call(*set_up(socket.if_nametoindex(DEVICE)))
            host.driver.start_handshakes(DEVICE, peers)
            host.driver.set_port(DEVICE, PORT)  # the device's own port does not count as taken
    block_until(lambda: read(one).handshakes and read(two).handshakes)
    assert [*read(one).peers] == [*read(one).handshakes] == [keys[two]]
    with one.entered():
        subprocess.run(["ping", "-qA", "-c20", "-w30", "10.0.0.2"], check=True)
        assert min(count_packets(DEVICE)) >= 20


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_wireguard_port_in_use_error_includes_port_number(hosts, family):
    with hosts[0].entered(), socket.socket(family, socket.SOCK_DGRAM) as owner:
        owner.bind(("", PORT))
        with pytest.raises(OSError, match=f"{DEVICE}: UDP port {PORT} is in use"):
            create(hosts[0])


def test_wireguard_kernel_driver_fails_if_kernel_lacks_support(monkeypatch):
    monkeypatch.setattr(kernel, "find_family", lambda _: None)
    with pytest.raises(OSError, match="this kernel has no WireGuard"):
        kernel.KernelDriver().create(DEVICE)


@only_userspace
@pytest.mark.parametrize(("path", "reason"), [("/missing", "wireguard_go = '/missing'"), ("/bin/false", "start")])
def test_wireguard_daemon_start_failure_is_reported(hosts, path, reason):
    with hosts[0].entered(), pytest.raises(OSError, match=reason):
        UserspaceDriver(path, hosts[0].directory).create(DEVICE)


@only_userspace
def test_wireguard_daemon_drops_no_datagram_of_a_burst_while_it_waits_for_a_cpu(hosts):
    host = hosts[0]
    create(host)
    (daemon,) = find_daemons(host)
    with host.entered(), RtNetlink() as netlink:
        netlink.call(*set_up(socket.if_nametoindex(DEVICE)))
        host.driver.enlarge_buffers(DEVICE)
    os.kill(daemon, signal.SIGSTOP)
    try:
        with hosts[1].entered(), socket.socket(type=socket.SOCK_DGRAM) as sender:
            for _ in range(2000):
                sender.sendto(bytes(1400), (host.address, PORT))
        (row,) = (each.split() for each in Path(f"/proc/{daemon}/net/udp").read_text().splitlines()[1:])
    finally:
        os.kill(daemon, signal.SIGCONT)
    queued_bytes, drops = int(row[4].partition(":")[2], 16), int(row[-1])
    assert queued_bytes > 1_000_000
    assert drops == 0


@only_userspace
def test_wireguard_daemon_outlives_its_parent_until_device_is_deleted(hosts):
    host = hosts[0]
    script = f"""
import os, pathlib
from services.agent.features.wireguard.userspace import UserspaceDriver
UserspaceDriver("{shutil.which("wireguard-go")}", pathlib.Path("{host.directory}")).create("{DEVICE}")
os.killpg(0, 9)
"""
    with host.entered():
        assert subprocess.run([sys.executable, "-c", script], start_new_session=True, check=False).returncode == -9
        assert host.driver.read(DEVICE)
        assert len(find_daemons(host)) == 1
        host.driver.delete(DEVICE)
    assert not find_daemons(host)
    assert not list(host.directory.iterdir())


@only_userspace
@pytest.mark.parametrize("loss", ["link", "directory", "process"])
def test_lost_wireguard_device_is_cleaned_up_and_can_be_recreated(hosts, loss):
    host = hosts[0]
    key = create(host)
    (daemon,) = find_daemons(host)
    match loss:
        case "link":
            host.ip(f"link delete {DEVICE}")
        case "directory":
            shutil.rmtree(host.directory)
        case "process":
            os.kill(daemon, signal.SIGKILL)

    def is_gone():
        with host.entered():
            return len(socket.if_nameindex()) == 2 and not Path(f"/proc/{daemon}/exe").exists()

    block_until(is_gone)
    assert create(host) != key
