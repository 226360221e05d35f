"""Tests attachment of the socket load balancer's hooks: restarts, drift and non-root cgroups."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from socket import SOCK_DGRAM

import pytest

from cilia.abi import maps
from cilia.kernel.datapath.links import Link, LinkInfo
from cilia.runtime.net.netns import inside
from laboratory.ownership import record_as_owned
from laboratory.runtimes.cgroups import remove_empty
from laboratory.service_maps import service_view, set_services
from services.agent.base.datapath.loader import socket_hooks
from services.agent.base.datapath.loader.attachments import SOCKET_LINKS, drop_all_links
from services.agent.base.datapath.loader.settings import SocketScope
from services.agent.base.datapath.loader.socket_hooks import HOOKS, is_hooked, top_cgroup
from services.agent.programs import teardown
from tests.bpf.sockets.node import ONE, VIP4, Node

AGENT = """
import sys
from services.agent.base.config import Config
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.loader.socket_hooks import SocketHooks
hooks = SocketHooks(Config(node="here", ipv4="192.0.2.1", pin_directory=sys.argv[1]), NodeDevices(0, 0, 0, (), 1500))
hooks.enable()
print(hooks.status().last_error, end="")
"""


@pytest.fixture
def cgroups() -> Iterator[list[Path]]:
    """A cgroup, one inside of it, one beside it, and the root."""
    root, name = top_cgroup(), f"cilia-test-{os.getpid()}"
    record_as_owned(name)
    assert root
    made = [root / name / each for each in ("agent", "agent/nested", "sibling")]
    for path in made:
        path.mkdir(parents=True)
    yield [*made, root]
    remove_empty(name)


def run_in(node: Node, cgroup: Path, *command: str | Path) -> subprocess.CompletedProcess[str]:
    with inside(node.path):
        joined = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', cgroup, *command]
        return subprocess.run(list(map(str, joined)), capture_output=True, text=True, check=False)


def served(node: Node, cgroups: list[Path]) -> list[bool]:
    return [not run_in(node, each, "bash", "-c", f": </dev/tcp/{VIP4}/80").returncode for each in cgroups]


def links_of(node: Node) -> list[LinkInfo]:
    return [link for _, link in sorted(node.hooks._read_links().items())]


def is_served(node: Node) -> bool:
    return not node.open(SOCK_DGRAM, VIP4).connect_ex((VIP4, 80))


def test_socket_lb_hooks_are_absent_without_services_or_when_disabled(node: Node) -> None:
    assert (node.repair(), node.hooks.maps, links_of(node)) == ([], {}, [])
    node.serve(ONE)
    assert (is_served(node), node.hooks.status().desired, node.hooks.status().last_error) == (True, len(HOOKS), "")
    node.start(sockets=SocketScope.OFF)
    node.serve(ONE)
    assert (is_served(node), links_of(node)) == (False, [])


def test_socket_lb_links_and_translations_survive_agent_restart(node: Node) -> None:
    node.serve(ONE)
    node.hooks.close()
    client, before = node.connect(SOCK_DGRAM, VIP4), links_of(node)
    node.start()
    assert [link.id for link in links_of(node)] == [link.id for link in before]
    assert {link.program_id for link in links_of(node)}.isdisjoint(link.program_id for link in before)
    assert client.getpeername() == (VIP4, 80)


@pytest.mark.parametrize(("name", "is_made_anew"), [("socket_datagrams", True), (maps.AFFINITY.name, False)])
def test_incompatible_pinned_map_is_recreated_only_if_owned_by_socket_lb(
    node: Node, name: str, is_made_anew: bool
) -> None:
    (node.pins / name).unlink()
    node.objects.maps[maps.LOADS.name].pin(node.pins / name)
    node.serve(ONE)
    assert is_served(node) is is_made_anew
    assert (f"map {name}:" in node.hooks.status().last_error) is not is_made_anew


def test_externally_detached_socket_lb_link_is_reported_and_reattached(node: Node) -> None:
    node.serve(ONE)
    with Link.open_pinned(node.pins / SOCKET_LINKS / "link_connect4") as link:
        link.detach()
    assert not is_served(node)
    assert node.repair() == ["link_connect4 was detached or replaced"]
    assert (is_served(node), node.repair()) == (True, [])


def test_socket_lb_teardown_removes_cgroup_hooks_and_bpf_pins(node: Node) -> None:
    node.serve(ONE)
    drop_all_links(node.pins)
    teardown._remove_pins(node.pins)
    assert not is_served(node)
    node.pins.mkdir()  # fails if anything is left


def test_socket_lb_status_is_determined_by_probe_connection(node: Node) -> None:
    """An attached hook may have no effect, so the status comes from a test of the translation."""
    node.serve(ONE)
    with inside(node.add_pod().path):
        node.hooks.repair()
    assert "a test connection did not trigger them" in node.hooks.status().last_error
    assert not is_hooked()


def test_socket_lb_status_reports_missing_cgroup2_until_mounted(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket_hooks, "mount_points", lambda _: [])
    node.serve(ONE)
    assert node.hooks.status().last_error == "host processes may be unable to reach Services: cgroup v2 is not mounted"
    monkeypatch.undo()
    assert (node.repair(), node.hooks.status().last_error, is_served(node)) == ([], "", True)


def test_socket_lb_reports_private_cgroup_namespace_unless_root_cgroup_is_available(
    node: Node, cgroups: list[Path], tmp_path: Path
) -> None:
    """The status reports if a private cgroup namespace makes the hooks miss other processes."""

    def start_agent(mounts: str) -> str:
        script = f'{mounts} umount -l /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec "$@"'
        private = ("unshare", "--cgroup", "--mount", "sh", "-c", script, "sh")
        agent = run_in(node, cgroups[0], *private, sys.executable, "-c", AGENT, node.pins)
        assert not agent.returncode, agent.stderr
        return agent.stdout

    set_services(node.objects, service_view(ONE))
    assert "socket load balancing covers only /sys/fs/cgroup," in start_agent("")
    assert served(node, cgroups) == [True, True, False, False]
    as_compose_does = f"mount --rbind -o ro /sys/fs/cgroup {tmp_path} &&"
    for mounts in (as_compose_does, ""):
        assert start_agent(mounts) == ""
        assert all(served(node, cgroups))


def test_socket_lb_applies_only_to_valid_configured_cgroup(node: Node, cgroups: list[Path], tmp_path: Path) -> None:
    node.serve(ONE)
    for wrong in (tmp_path, tmp_path / "missing"):
        node.start(cgroup=str(wrong))
        assert f"balancer.cgroup: {wrong} is not a cgroup v2 directory" in node.hooks.status().last_error
    node.start(cgroup=str(cgroups[0]))
    assert (node.hooks.status().last_error, served(node, cgroups)) == ("", [True, True, False, False])
