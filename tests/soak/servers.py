"""Runs nginx and a UDP echo server on a pod or a host."""

import socket
import subprocess
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event, Thread

from cilia.cli.localcluster import processes
from cilia.kernel.reach.sockets import listen
from laboratory.dns.servers import inside
from laboratory.programs.nginx import nginx_command
from laboratory.wait import block_until
from tests.soak.manifests import PLAIN, PORTS
from tests.soak.oracle import Result

FORBIDDEN = b"forbidden "
"""Start of a datagram that must not arrive, even if its echo would be dropped."""


@contextmanager
def serving(layout, machine, oracle):
    """Serve HTTP on all PORTS, and echo datagrams on PLAIN."""
    with tempfile.TemporaryDirectory(prefix="cilia-soak-") as directory, _echoing(machine, oracle):
        nginx = processes.start(layout, "nginx", machine.network, tuple(nginx_command(Path(directory), PORTS)))
        try:
            listening = inside(machine, "ss", "-Hlnt", f"sport = {PORTS[-1]}")
            block_until(lambda: subprocess.check_output(listening), poll_seconds=0.1)
            yield
        finally:
            processes.terminate([nginx])


@contextmanager
def _echoing(machine, oracle):
    def echo():
        while not done.is_set():
            with suppress(OSError):
                data, sender = server.recvfrom(1 << 16)
                if data.startswith(FORBIDDEN):
                    oracle.count("forbidden datagrams", Result.LEAKED, f"{machine.name} got one from {sender}")
                server.sendto(data, sender)

    with listen(machine, PLAIN, socket.SOCK_DGRAM) as server:
        server.settimeout(0.5)
        done, thread = Event(), Thread(target=echo, daemon=True)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()
