"""Controls the cluster of compose.yaml through ``docker compose``, as a user would."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from laboratory.wait import block_until
from tests.compose.engine import Engine

COMPOSE: Final = ("docker", "compose", "--profile", "example")
PINNED: Final = ("cilia_ct4", "cilia_endpoints", "cilia_policy", "cilia_metrics")
"""Maps that an agent must not make anew."""

FAMILIES: Final = ["IPv4", "IPv6"]
ASK: Final = """
ask() { timeout 3 wget -qO /dev/null "http://$2/etc/hostname" && echo "$1"; }
ask IPv4 "$1" & ask IPv6 "$2" & wait
"""
"""Script that asks a web server by either address, at once."""


class ComposeCluster:
    """The cluster, by commands of docker compose and of the command line in it."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine

    def compose(self, *words: str) -> str:
        """Run ``docker compose`` with the example's containers."""
        return self.engine.run(*COMPOSE, *words)

    def up(self, *words: str) -> None:
        """Start what isn't as compose.yaml says, and wait until all is healthy."""
        self.compose("up", "--detach", "--wait", *words)

    def inside(self, *command: str, text: str = "") -> str:
        """Run a command in the container of the command line."""
        return self.engine.run(*COMPOSE, "exec", "-T", "cilia", *command, text=text)

    def cilia(self, *words: str, text: str = "") -> str:
        """Run a command of the command line."""
        return self.inside("cilia", *words, text=text)

    def json(self, *words: str) -> Any:
        """Return the result of a command of the command line."""
        return json.loads(self.cilia(*words, "-o", "json"))

    def addresses(self, service: str) -> tuple[str, str]:
        """Return the IPv4 and IPv6 address of an example's container, once it is an endpoint."""

        def find() -> list[tuple[str, str]]:
            name = f"cilia-{service}-1"
            return [(each["ipv4"], each["ipv6"]) for each in self.json("endpoint", "list") if each["name"] == name]

        return block_until(find)[0]

    def reached(self, source: str, destination: str) -> list[str]:
        """Return the families by which a container gets an answer of another's web server."""
        ipv4, ipv6 = self.addresses(destination)
        said = self.engine.attempt(*COMPOSE, "exec", "-T", source, "sh", "-c", ASK, "sh", ipv4, f"[{ipv6}]").stdout
        return sorted(said.split())

    @contextmanager
    def pinging(self, source: str, destination: str) -> Iterator[None]:
        """Have a container send fifty packets a second to another during the block.

        Raises:
            AssertionError: One was lost.
        """
        inside = (*COMPOSE, "exec", "-T", source)
        ping = self.engine.start(*inside, "ping", "-i", "0.02", self.addresses(destination)[0])
        try:
            yield
        finally:
            self.engine.attempt(*inside, "killall", "-INT", "ping")
            said, _ = ping.communicate(timeout=30)
        assert " 0% packet loss" in said, said[-300:]

    def maps(self, node: int) -> dict[str, int]:
        """Return the kernel's ids of a node's pinned maps."""
        volume = self.engine.run("docker", "volume", "inspect", "-f", "{{.Mountpoint}}", f"cilia_pins{node}").strip()
        show = ("bpftool", "-j", "map", "show", "pinned")
        return {name: json.loads(self.engine.run(*show, f"{volume}/cilia/{name}"))["id"] for name in PINNED}
