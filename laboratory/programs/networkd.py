"""Runs systemd-networkd in a network namespace, apart from this machine's settings and D-Bus."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from cilia.cli.localcluster.namespaces import ip
from laboratory.wait import block_until

_SCRIPT: Final = r"""
for each in /run /etc/systemd /usr/lib/systemd/network; do mount -t tmpfs -o mode=755 tmpfs $each; done
mount -o remount,bind,ro /sys # so that it does not wait for udev
mkdir -p /run/systemd/network
printf '[Match]\nName=managed\n[Network]\nLinkLocalAddressing=no\n' >/run/systemd/network/managed.network
SYSTEMD_LOG_TARGET=console exec /lib/systemd/systemd-networkd
"""


@contextmanager
def running_networkd(namespace: str) -> Iterator[None]:
    """Let it manage one new device. The block starts when it has deleted a third-party route."""
    options, command = f"-n {namespace}", ["ip", "netns", "exec", namespace, "unshare", "--mount", "sh", "-ec", _SCRIPT]
    ip(options, ["route add blackhole 192.0.2.0/24 table 77"])
    with subprocess.Popen(command, stderr=subprocess.PIPE) as process, ExitStack() as undo:
        undo.callback(process.kill)
        # Without udev, it configures the existing devices before it has read the routes.
        assert any(b"Enumeration completed" in line for line in process.stderr or ()), "systemd-networkd failed"
        ip(options, ["link add managed up type veth peer name unmanaged", "link set unmanaged up"])
        undo.callback(ip, options, ["link del managed"])
        block_until(lambda: not subprocess.check_output(["ip", "-n", namespace, "route", "show", "table", "77"]))
        yield
