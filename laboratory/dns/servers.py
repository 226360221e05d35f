"""Runs dnsmasq and CoreDNS in network namespaces. Neither uses the machine's resolvers."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.machine import Machine
from laboratory.programs.conda import find_program
from laboratory.wait import block_until

COREDNS_VERSION: Final = "1.8.4"


def find_coredns() -> str:
    """Return the path of CoreDNS; micromamba fetches it the first time. Raises NotFetched."""
    return find_program("coredns", COREDNS_VERSION)


def inside(machine: Machine, *command: str) -> list[str]:
    """Return a command that runs in a machine's network namespace, with private mounts."""
    return ["ip", "netns", "exec", machine.network, *command]


@contextmanager
def _serving(machine: Machine, command: Sequence[str], port: int, log: Path) -> Iterator[None]:
    def is_listening() -> bool:
        assert server.poll() is None, log.read_text()
        sockets = subprocess.check_output(inside(machine, "ss", "-Hlntu", f"sport = {port}"), text=True)
        return "tcp" in sockets and "udp" in sockets

    with log.open("ab") as output, subprocess.Popen(inside(machine, *command), stdout=output, stderr=output) as server:
        try:
            block_until(is_listening)
            yield
        finally:
            server.terminate()


def dnsmasq(machine: Machine, log: Path, *options: str, port: int = 53) -> AbstractContextManager[None]:
    """Run dnsmasq with only the given options."""
    isolated = ("--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--pid-file=", "--user=root", "--log-facility=-")
    return _serving(machine, ("dnsmasq", "--keep-in-foreground", f"--port={port}", *isolated, *options), port, log)


def coredns(machine: Machine, log: Path, *plugins: str) -> AbstractContextManager[None]:
    """Run CoreDNS on port 53 with only the given plugins."""
    corefile = log.with_name("Corefile")
    corefile.write_text("\n".join((".:53 {", *plugins, "}")))
    return _serving(machine, (find_coredns(), "-conf", str(corefile)), 53, log)
