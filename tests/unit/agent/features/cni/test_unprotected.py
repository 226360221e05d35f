"""Tests how the agent detects containers on networks that Cilia does not manage."""

import asyncio
import errno
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace
from cilia.runtime.net.netns import inside
from services.agent.base.datapath.netlink.notifications import Monitor
from services.agent.base.datapath.netlink.queries import ifindex
from services.agent.base.datapath.netlink.worker import Worker
from services.agent.features.cni.unprotected import Container, Containers, UnprotectedContainers, read_containers
from tests.fakes.clock import in_fake_time
from tests.unit.agent.loops import running

NODE, OTHER = f"cilia-unprotected-{os.getpid()}", f"cilia-stranger-{os.getpid()}"


@pytest.fixture
def namespaces() -> Iterator[None]:
    """A node with an uplink, a pod of ours and somebody else's container, all alike."""
    try:
        for name in (NODE, OTHER):
            create_namespace(name)
        for device in ("uplink", "lxc7", "veth1"):
            link = f"ip -n {NODE} link add {device} type veth peer name {device} netns {OTHER}"
            subprocess.run(link.split(), check=True)
        yield
    finally:
        for name in (NODE, OTHER):
            delete_namespace(name)


def look(known: Containers) -> Containers:
    """Look for them on the node."""
    with inside(netns_path(NODE)):
        return read_containers([ifindex("uplink")], known)


def test_unmanaged_container_is_identified_by_veth_then_process(namespaces: None) -> None:
    (found,) = look({}).values()
    assert found == Container("veth1", "")
    with inside(netns_path(OTHER)):
        process = subprocess.Popen(["sleep", "600"])
    try:
        seen = look({})
        assert list(seen.values()) == [Container("veth1", f"process {process.pid} (sleep)")]
    finally:
        process.kill()
        process.wait()
    assert look(seen) == seen
    subprocess.run(["ip", "-n", NODE, "link", "delete", "veth1"], check=True)
    assert look(seen) == {}


def test_unmanaged_container_process_name_is_sanitized(namespaces: None, tmp_path: Path) -> None:
    """A container chooses its processes' names: neither the agent nor a terminal obeys them."""
    odd = os.fsencode(tmp_path) + b"/\xff\x1b[2Jweb"
    os.symlink(os.fsencode(shutil.which("sleep") or ""), odd)
    with inside(netns_path(NODE)):
        renaming = ["ip", "link", "set", "veth1", "name", os.fsdecode(b"veth\xff")]
        subprocess.run(renaming, check=True)
    with inside(netns_path(OTHER)):
        process = subprocess.Popen([odd, "600"])
    try:
        assert list(look({}).values()) == [
            Container("veth\N{REPLACEMENT CHARACTER}", f"process {process.pid} (??[2Jweb)")
        ]
    finally:
        process.kill()
        process.wait()


def test_unmanaged_container_scan_reports_no_name_for_starting_container(namespaces: None, tmp_path: Path) -> None:
    """It would keep that of its runtime, as it isn't searched for again."""
    starting = tmp_path / "runc:[2:INIT]"
    starting.symlink_to(shutil.which("sleep") or "")
    with inside(netns_path(OTHER)):
        process = subprocess.Popen([starting, "600"])
    try:
        assert list(look({}).values()) == [Container("veth1", "")]
    finally:
        process.kill()
        process.wait()


class DisturbedWorker(Worker):
    """A worker whose first look is disturbed, as where links come and go all the time."""

    def __init__(self) -> None:
        self.looks = 0

    async def run(self, function: Callable[..., Any], *arguments: Any, **_: Any) -> Any:
        self.looks += 1
        if self.looks == 1:
            raise OSError(errno.EAGAIN, "what was read changed all the time")
        return {1: Container("veth1", "web")}


@in_fake_time
async def test_failed_unmanaged_container_scan_is_retried() -> None:
    containers = UnprotectedContainers(cast(Monitor, None), DisturbedWorker(), [])
    async with running(containers.run):
        await asyncio.sleep(60)
    assert containers.descriptions() == ("web by veth1",)
