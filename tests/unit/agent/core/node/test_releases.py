"""Tests that freed pod addresses keep their reuse order and cooldown across restarts."""

from functools import partial
from pathlib import Path

import pytest

from cilia.contracts.tables import Pool
from services.agent.base.errors import UnknownBlock
from services.agent.core.node import releases
from services.agent.core.node.pool import (
    MAX_RELEASES,
    REUSE_DELAY_SECONDS,
    SPARE_SECONDS,
    Addresses,
    AddressPool,
    AddressRequest,
)
from services.agent.core.node.releases import RELEASES_FILE, read_releases, write_releases

BLOCKS = ("10.1.0.0/28", "fd00:1::/64")


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / RELEASES_FILE


def start(file: Path, blocks: tuple[str, ...] = BLOCKS, now: float = 1.0) -> AddressPool:
    pool = AddressPool([4, 6], lambda: now, released=read_releases(file), save=partial(write_releases, file))
    pool.set_blocks(blocks)
    return pool


def test_freed_pod_ips_keep_reuse_order_across_restarts(file: Path) -> None:
    pool = start(file)
    first, second = pool.allocate(), pool.allocate()
    pool.release(second)
    pool = start(file)
    pool.claim(first)
    pool.release(first)
    pool = start(file)
    given = [pool.allocate() for _ in range(pool.free(4))]
    assert [each.ipv4 for each in given[-2:]] == [second.ipv4, first.ipv4]
    assert not {first.ipv6, second.ipv6} & {each.ipv6 for each in given}


@pytest.mark.parametrize(("seconds", "low"), [(REUSE_DELAY_SECONDS - 1, (4,)), (REUSE_DELAY_SECONDS + 1, ())])
def test_agent_restart_neither_ends_nor_extends_pod_ip_reuse_delay(
    file: Path, seconds: float, low: tuple[int, ...]
) -> None:
    pool = start(file)
    for each in [pool.allocate() for _ in range(10)]:
        pool.release(each)
    assert start(file, now=1.0 + seconds).low_families == low


def test_pod_ip_freed_before_node_registration_gets_reuse_delay(file: Path) -> None:
    pool, held = start(file, blocks=()), Addresses("10.1.0.2")
    with pytest.raises(UnknownBlock):
        pool.claim(held)
    pool.release(held)
    pool.set_blocks(BLOCKS)
    assert pool.allocate().ipv4 == "10.1.0.3"


def test_pod_ip_reuse_delay_persists_when_its_pool_config_arrives(file: Path) -> None:
    write_releases(file, {"10.2.0.1": 1.0})
    pool = start(file, blocks=(*BLOCKS, "10.2.0.0/28"))
    pool.set_pools({"default": Pool("10.1.0.0/16", 28), "blue": Pool("10.2.0.0/16", 28)}, ["default"])
    assert pool.allocate(AddressRequest(pools={4: "blue"})).ipv4 == "10.2.0.2"


def test_reused_pod_ip_is_not_allocated_twice_after_pod_cidr_is_added(file: Path) -> None:
    pool = start(file)
    pool.release(pool.allocate())
    held = {pool.allocate().ipv4 for _ in range(pool.free(4))}
    pool.add_block("10.1.0.16/28")
    assert pool.recently_released() == ["fd00:1::2"]
    assert not held & {pool.allocate().ipv4 for _ in range(pool.free(4))}


def test_freed_pod_ip_is_forgotten_once_its_cidr_may_be_reassigned(file: Path) -> None:
    write_releases(file, {"10.1.0.2": 1.0, "10.1.0.3": 3.0})
    assert start(file, now=2.0 + SPARE_SECONDS).recently_released() == ["10.1.0.3"]


def test_only_most_recently_freed_pod_ips_are_saved_to_disk(file: Path) -> None:
    write_releases(file, {f"fd00:9::{number:x}": 0.0 for number in range(1, MAX_RELEASES + 1)})
    pool = start(file)
    pool.release(last := pool.allocate())
    stored = list(read_releases(file))
    assert (len(stored), stored[-2:]) == (MAX_RELEASES, list(last))


def test_pod_ips_released_before_reboot_keep_their_order(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_releases(file, {"10.1.0.9": 1e9, "10.1.0.2": 2e9})
    monkeypatch.setattr(releases, "boot_id", lambda: "the next boot")
    assert list(read_releases(file).items()) == [("10.1.0.9", 0.0), ("10.1.0.2", 0.0)]


@pytest.mark.parametrize("data", [b"", b"[]", b"\xff", b'{"boot": "", "addresses": {"none": 1}}'])
def test_corrupt_file_of_freed_pod_ips_is_moved_aside(file: Path, data: bytes) -> None:
    file.write_bytes(data)
    assert read_releases(file) == {}
    assert file.with_name(f"{file.name}.damaged").read_bytes() == data


def test_pod_ip_is_freed_even_if_state_file_is_unwritable(tmp_path: Path) -> None:
    pool = start(tmp_path / "missing" / RELEASES_FILE)
    pool.release(pool.allocate())
    assert pool.used == 0
