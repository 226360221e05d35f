"""Anonymous network namespaces, each with a WireGuard driver."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from cilia.contracts.encryption import DEVICES
from cilia.runtime.net.netns import inside, new_netns
from services.agent.features.wireguard.driver import Driver
from services.agent.features.wireguard.kernel import KernelDriver
from services.agent.features.wireguard.userspace import UserspaceDriver


def make_driver(program: str, directory: Path) -> Driver:
    """Return the driver for wireguard-go, or the kernel's if ``program`` is empty."""
    return UserspaceDriver(program, directory) if program else KernelDriver()


def count_packets(device: str) -> tuple[int, int]:
    """Return the packets that a device of the current namespace has received and sent."""
    fields = Path("/proc/thread-self/net/dev").read_text().partition(f"{device}:")[2].split()
    return int(fields[1]), int(fields[9])


class Host:
    def __init__(self, number: int, program: str, directory: Path) -> None:
        self.number, self.address, self.directory = number, f"192.0.2.{number}", directory / str(number)
        self.driver = make_driver(program, self.directory)
        self.descriptor = new_netns()
        self.path = f"/proc/{os.getpid()}/fd/{self.descriptor}"

    def entered(self) -> AbstractContextManager[None]:
        return inside(self.path)

    def ip(self, *commands: str) -> None:
        with self.entered():
            subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


@contextmanager
def linked_hosts(program: str, directory: Path) -> Iterator[tuple[Host, Host]]:
    """Yield two hosts with a link ``eth0``. Without a program, they use the kernel's WireGuard."""
    one, two = Host(1, program, directory), Host(2, program, directory)
    try:
        one.ip(f"link add eth0 type veth peer name eth0 netns {two.path}")
        for host in (one, two):
            host.ip("link set lo up", f"address add {host.address}/24 dev eth0", "link set eth0 up")
        yield one, two
    finally:
        for host in (one, two):
            with host.entered():
                for device in DEVICES:
                    host.driver.delete(device)
            os.close(host.descriptor)
