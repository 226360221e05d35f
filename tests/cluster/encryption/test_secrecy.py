"""Tests that WireGuard private keys appear in no sysdump, backup, file or message."""

import gzip
import socket
from base64 import b64encode
from contextlib import suppress
from pathlib import Path

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.runtime.net.netns import inside
from cilia.runtime.netlink.generic import GENLMSGHDR, NETLINK_GENERIC, find_family
from cilia.runtime.netlink.rtnetlink import RtNetlink, attributes
from laboratory.encryption import encrypt
from laboratory.faults.etcd_backups import save_snapshot
from laboratory.traffic.capture import capture
from services.agent.features.wireguard import messages
from tests.cluster.encryption.nodes import NODES, control_socket, device_of, devices_of, reconfigured
from tests.cluster.encryption.traffic import lossless_traffic, pods_on

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


def private_key(cluster, node):
    """Read a key from its device. The agent's drivers have no call for this."""
    if control := control_socket(cluster, node):
        with socket.socket(socket.AF_UNIX) as opened, opened.makefile() as lines:
            opened.connect(str(control))
            opened.sendall(b"get=1\n\n")
            return bytes.fromhex(next(line for line in lines if line.startswith("private_key=")).partition("=")[2])
    (device,) = devices_of(cluster, node)
    with inside(netns_path(cluster.layout.namespace(node))), RtNetlink(NETLINK_GENERIC) as netlink:
        first, *_ = netlink.dump(find_family("wireguard"), messages.header(messages.GET_DEVICE, device))
    return attributes(first[GENLMSGHDR.size :])[messages.DEVICE_PRIVATE_KEY]


def spellings(key):
    """Return encodings of a key's middle, because WireGuard changes its first and last byte."""
    middle = key[3:30]
    return middle, middle.hex().encode(), middle.hex().upper().encode(), b64encode(middle), repr(middle)[2:-1].encode()


def read_files(directory):
    """Return the contents of all files below a directory that running processes write to."""
    contents = bytearray()
    for path in filter(Path.is_file, directory.rglob("*")):
        with suppress(FileNotFoundError):
            contents += path.read_bytes().rstrip(b"\0")
    return contents


def test_no_wireguard_private_key_is_in_a_sysdump_a_backup_a_file_or_a_message(unencrypted, policies, tmp_path):
    cluster, keys = unencrypted, []
    with capture(cluster, keeps_bytes=True) as wire, reconfigured(cluster, "node1", {"log-level": "debug"}):
        with lossless_traffic(cluster, *pods_on(cluster, *NODES)):
            for change in ("enable", "rotate"):
                encrypt(cluster, change)
                keys += [private_key(cluster, node) for node in NODES]
        run = policies.cilia("sysdump", "--file", str(tmp_path / "sysdump.tar.gz"))
        assert run.returncode == 0, run.stderr
        save_snapshot(cluster, tmp_path / "backup.db")
    places = {
        "the sysdump": gzip.decompress((tmp_path / "sysdump.tar.gz").read_bytes()),
        "the backup": (tmp_path / "backup.db").read_bytes(),
        "logs, state directories and etcd's files": read_files(cluster.layout.directory),
        "the traffic of NATS and etcd": wire.everything,
    }

    def places_with(*needles):
        return [name for name, contents in places.items() if any(each in contents for each in needles)]

    assert len({*keys}) == 2 * len(NODES)
    assert places_with(device_of(cluster, "node1").public_key.encode()) == [*places], "the search works"
    assert places_with(*(each for key in keys for each in spellings(key))) == []
