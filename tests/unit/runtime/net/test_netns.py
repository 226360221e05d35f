"""Tests that a thread enters and always leaves a network namespace, and that bad paths are
rejected.
"""

import os
import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from cilia.runtime.net.netns import DIRECTORY, NoNetworkNamespace, enter, inside, netns_cookie, new_netns, open_netns

OURS = "/proc/thread-self/ns/net"


@pytest.fixture
def namespace() -> Iterator[Path]:
    name = f"cilia-test-{secrets.token_hex(4)}"
    made = subprocess.run(["ip", "netns", "add", name], capture_output=True, check=False)
    if made.returncode:
        pytest.skip("root is missing")
    yield DIRECTORY / name
    subprocess.run(["ip", "netns", "delete", name], check=True)


def inode(path: str | Path) -> int:
    return os.stat(path).st_ino


def test_thread_enters_netns_and_returns_afterwards(namespace: Path) -> None:
    home = inode(OURS)
    with inside(namespace):
        assert inode(OURS) == inode(namespace) != home
    assert inode(OURS) == home


def test_thread_leaves_netns_on_exception(namespace: Path) -> None:
    home = inode(OURS)
    with pytest.raises(ValueError, match="within"), inside(namespace):
        raise ValueError("within")
    assert inode(OURS) == home


def test_netns_descriptor_is_closed_on_exit(namespace: Path) -> None:
    with open_netns(namespace) as fd:
        assert os.fstat(fd).st_ino == inode(namespace)
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(fd)


def test_netns_cookie_is_never_reused() -> None:
    """That of its inode does."""
    cookies: list[int] = []
    inodes: list[int] = []
    while len(set(inodes)) == len(inodes):
        fd = new_netns()
        cookies.append(netns_cookie(f"/proc/self/fd/{fd}"))
        inodes.append(os.fstat(fd).st_ino)
        os.close(fd)
    assert len(set(cookies)) == len(cookies)


def test_invalid_netns_path_error_gives_reason(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("")
    for path, reason in (
        (tmp_path / "nothing", "No such file or directory"),
        (file, "the file is not a namespace"),
        (Path("/proc/self/ns/mnt"), "the file refers to a namespace of another kind, not a network namespace"),
    ):
        with pytest.raises(NoNetworkNamespace, match=f"network namespace {path}: {reason}") as caught:
            enter(path)
        assert (caught.value.path, caught.value.reason) == (str(path), reason)
