"""Finds and freezes the DNS and proxy processes of a test cluster's node."""

import os
import signal
import socket
import struct
from contextlib import contextmanager, suppress

from cilia.envoy.processes import MAX_ENVOYS, read_record
from cilia.model.dns.files import STATUS_SOCKET, dns_directory
from cilia.model.http.files import CONTROL_SOCKET, proxy_directory


def supervisor_in(directory, name=CONTROL_SOCKET):
    with suppress(OSError), socket.socket(socket.AF_UNIX) as probe:
        probe.connect(str(directory / name))
        return struct.unpack("3i", probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
    return 0


def envoy_in(directory):
    """Return the ID of the Envoy that gets new connections, or 0."""
    records = filter(None, (read_record(directory, slot) for slot in range(MAX_ENVOYS)))
    return max(((each.turn, each.pid) for each in records if each.turn), default=(0, 0))[1]


def proxy_supervisor(cluster, node):
    return supervisor_in(proxy_directory(cluster.layout.node_state(node)))


def dns_supervisor(cluster, node):
    return supervisor_in(dns_directory(cluster.layout.node_state(node)), STATUS_SOCKET)


def send_signal(pids, number):
    assert all(pids), "a process is not running"
    for pid in pids:
        with suppress(ProcessLookupError):  # a watchdog kills frozen processes
            os.kill(pid, number)


@contextmanager
def frozen_processes(*pids):
    send_signal(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        send_signal(pids, signal.SIGCONT)
