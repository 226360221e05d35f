"""Runs FRR in a network namespace, as the nodes' BGP peer in tests.

The nodes run BIRD, so FRR tests them against an independent implementation.
"""

import json
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import ip_network
from pathlib import Path
from typing import Any, Final

from cilia.cli.localcluster.namespaces import set_sysctls
from cilia.runtime.errors import Failure
from laboratory.wait import PATIENCE_SECONDS, block_until

PROGRAMS: Final = Path("/usr/lib/frr")
ROUTER_ASN: Final = 64512
_BFD_PROFILE: Final = "bfd\n profile multihop\n  minimum-ttl 32"
"""BIRD sends multihop BFD with a TTL of 64, and FRR expects 254 by default."""
_END: Final = b"\0\0\0"
"""End of a response on a daemon's socket. A status byte follows."""


class Router:
    """FRR with ECMP by ports, and without neighbours. The caller closes it."""

    def __init__(self, namespace: str) -> None:
        if not PROGRAMS.exists():
            raise Failure("FRR is not installed; run: tools/bootstrap bgp")
        self._namespace = namespace
        self._directory = Path(tempfile.mkdtemp(prefix="frr-"))
        self._daemons: dict[str, subprocess.Popen[bytes]] = {}
        shutil.chown(self._directory, "frr", "frr")
        set_sysctls(namespace, {f"ipv{family}/fib_multipath_hash_policy": "1" for family in (4, 6)})
        try:
            self._start("zebra")
            self._start("bfdd", f"--bfdctl={self._directory}/bfdd.sock", lines=_BFD_PROFILE)
        except BaseException:
            self.close()
            raise

    def configure(self, *options: str, asn: int = ROUTER_ASN, peers: tuple[str, ...]) -> None:
        """Start BGP again. Each option is the rest of a line ``neighbor ADDRESS ...``."""
        self._stop("bgpd")
        lines = [f"router bgp {asn}", "bgp router-id 192.0.2.254", "no bgp ebgp-requires-policy"]
        lines += ["bgp bestpath as-path multipath-relax"]
        lines += (f"neighbor {peer} {option}" for peer in peers for option in options)
        lines += ["address-family ipv6 unicast", *(f"neighbor {peer} activate" for peer in peers)]
        self._start("bgpd", lines="\n".join(lines))

    def neighbours(self) -> dict[str, Any]:
        """Return FRR's view of each neighbour, by address."""
        return dict(self.show("bgp neighbors"))

    def paths(self, prefix: str) -> dict[str, Any]:
        """Return the paths to a prefix or a single address, by the address of the peer."""
        network = ip_network(prefix)
        found = self.show(f"bgp ipv{network.version} unicast {network}")
        return {path["peer"]["peerId"]: path for path in found.get("paths", ())}

    def next_hops(self, prefix: str) -> int:
        """Return the number of next hops that the kernel has for exactly this prefix."""
        return len(self._gateways(prefix))

    def is_installed(self, prefix: str) -> bool:
        """Return True if the kernel forwards a prefix along all of its BGP paths, and no others."""
        paths = [{hop["ip"] for hop in path["nexthops"]} for path in self.paths(prefix).values()]
        gateways = self._gateways(prefix)
        return len(gateways) == len(paths) and all(path.intersection(gateways) for path in paths)

    def _gateways(self, prefix: str) -> list[str]:
        command = ["ip", "-n", self._namespace, f"-{ip_network(prefix).version}", "-j", "route", "show", prefix]
        hops = (hop for route in json.loads(subprocess.check_output(command)) for hop in route.get("nexthops", [route]))
        return [hop["via"]["host"] if "via" in hop else hop.get("gateway", "") for hop in hops]

    @contextmanager
    def recording(self) -> Iterator[list[str]]:
        """Give a list that, after the block, has every change of the kernel's BGP routes."""
        changes: list[str] = []
        with tempfile.TemporaryFile("w+") as output:
            with subprocess.Popen(["ip", "-o", "-n", self._namespace, "monitor", "route"], stdout=output) as monitor:
                try:
                    block_until(lambda: f" {monitor.pid} " in Path(f"/proc/{monitor.pid}/net/netlink").read_text())
                    yield changes
                finally:
                    monitor.terminate()
            output.seek(0)
            changes += (line for line in output if "proto bgp" in line)

    def show(self, what: str) -> Any:
        """Return the JSON of one of bgpd's ``show`` commands."""
        with socket.socket(socket.AF_UNIX) as opened:
            opened.settimeout(PATIENCE_SECONDS)
            opened.connect(str(self._directory / "bgpd.vty"))
            opened.sendall(f"show {what} json\0".encode())
            data = b""
            while data[-4:-1] != _END:
                if not (part := opened.recv(1 << 16)):
                    raise Failure("bgpd closed its socket")
                data += part
        return json.loads(data[:-4])

    def close(self) -> None:
        """Stop the daemons, and remove their files."""
        for name in reversed([*self._daemons]):
            self._stop(name)
        shutil.rmtree(self._directory)

    def _start(self, name: str, *flags: str, lines: str = "") -> None:
        own = self._directory / name
        own.with_suffix(".conf").write_text(f"{lines}\n")
        own.with_suffix(".vty").unlink(missing_ok=True)
        flags += (f"--config_file={own}.conf", f"--pid_file={own}.pid", f"--socket={self._directory}/zebra.api")
        flags += (f"--vty_socket={self._directory}", "--vty_port=0", "--limit-fds=1024", f"--log=file:{own}.log")
        command = ["ip", "netns", "exec", self._namespace, str(PROGRAMS / name), *flags]
        self._daemons[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        block_until(own.with_suffix(".vty").exists)

    def _stop(self, name: str) -> None:
        if daemon := self._daemons.pop(name, None):
            daemon.terminate()
            daemon.wait(PATIENCE_SECONDS)
