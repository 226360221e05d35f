"""Tests migrating BPF maps to a new layout or size under traffic: established flows survive, and no
denied packet passes.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest
from scapy.packet import Packet

from cilia.abi import maps
from cilia.abi.enums import EventKind, Hook, NextHopKind, Outcome
from cilia.kernel.datapath.conversion import fields_of
from cilia.kernel.datapath.errors import CannotMigrate, MapFull, MapMismatch
from cilia.kernel.datapath.format_1 import OLD_MAP_NAMES
from cilia.kernel.datapath.map_info import open_map_info
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.migration import COMMIT_MARKER, Migration, recover
from cilia.kernel.datapath.objects import NEXT_PINS_DIR, OBJECTS_DIR, LoadedObject, LoadOptions, load
from cilia.kernel.datapath.programs import skb_context
from cilia.kernel.datapath.table import RawTable, open_raw, read_header
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import (
    EGRESS,
    INGRESS,
    POD_PROGRAMS,
    SIZES,
    TC_ACT_REDIRECT,
    TC_ACT_SHOT,
    A,
    B,
    Node,
    node,
    populate,
)
from services.agent.base.datapath.loader.datapath import max_entries, may_have_ipv6
from services.agent.base.datapath.loader.settings import MapSizes
from tests.bpf.datapath.variant import FORMAT_2, SMALLER_NAMES, WIDER_FLOWS, WIDER_POLICY, compile_variant
from tools.build import ROOT, compile_bpf

Entries = dict[bytes, dict[str, int]]
TABLES = ("cilia_ct4", "cilia_ct4_index", "cilia_ct6", "cilia_ct6_index")


@pytest.fixture(scope="module")
def later(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A later version, with other flows and another policy map."""
    return compile_variant(tmp_path_factory.mktemp("later"), WIDER_FLOWS, WIDER_POLICY, programs=POD_PROGRAMS)


@pytest.fixture
def here(pins: Path) -> Iterator[Node]:
    """The version that is there: A may open port 80 of B and nothing else, and one connection
    stands.
    """
    with node(pins=pins, programs=POD_PROGRAMS) as made:
        populate(made)
        made.allow(A, EGRESS)
        made.allow(B, INGRESS, protocol=6, port=80)
        assert made.run("from_pod", tcp(A, B, 40000), "lxc1").retval == TC_ACT_REDIRECT
        assert made.run("from_pod", tcp(B, A, 80, 40000, flags="SA"), "lxc2").retval == TC_ACT_REDIRECT
        made.events()
        yield made


def load_later(here: Node, file: Path, pins: Path, **sizes: int) -> LoadedObject:
    loading = LoadOptions(here.variables, SIZES | sizes, pin_directory=pins, migrate=True, programs=POD_PROGRAMS)
    return load(file, loading)


def migrate(objects: LoadedObject, pins: Path) -> None:
    """Take all steps of a migration, with no packet between them."""
    migration = Migration(objects, pins)
    migration.copy()
    migration.commit()
    migration.finish()


def run(here: Node, objects: LoadedObject, packet: Packet, device: str) -> int:
    """Run a program of ``objects`` as if it were the one in place."""
    with here.namespace.inside():
        context = skb_context(ifindex=here.devices[device])
        return objects.program("from_pod").test_run(bytes(packet), context).retval


def entries(pin: Path) -> Entries:
    """Read a pinned map by the names of its fields, as its own BTF has them."""
    with open_raw(pin) as pinned:
        types = pinned.types
        assert types
        fields = list(fields_of(types[1]))
        pairs = ((bytes(key), bytes(value)) for key, value in pinned.pairs())
        return {key: {field.path: field.get(value) for field in fields} for key, value in pairs}


def test_bpf_map_migration_keeps_flows_and_counters_of_old_and_new_programs(
    here: Node, later: Path, pins: Path
) -> None:
    there, back = tcp(A, B, 40000, flags="A"), tcp(B, A, 80, 40000, flags="A")
    ((key, before),) = entries(pins / "cilia_ct4").items()
    with load_later(here, later, pins) as objects:
        migration = Migration(objects, pins)
        migration.copy()
        for _ in range(3):
            here.run("from_pod", there, "lxc1")
        migration.commit()
        for _ in range(5):
            assert run(here, objects, there, "lxc1") == TC_ACT_REDIRECT
        here.run("from_pod", back, "lxc2")
        here.run("from_pod", tcp(A, B, 40000, flags="FA"), "lxc1")
        migration.finish()
        assert run(here, objects, back, "lxc2") == TC_ACT_REDIRECT
        assert here.events() == []
        ((same, after),) = entries(pins / "cilia_ct4").items()
    assert (key, after["fresh"], after["generation"]) == (same, 0, before["generation"])
    sides = [
        sum(each[f"side[{side}].packets"] - before[f"side[{side}].packets"] for each in [after]) for side in (0, 1)
    ]
    assert sorted(sides) == [2, 9]
    assert any(after[f"side[{side}].tcp_flags"] & 1 for side in (0, 1)), "the FIN that the old version saw"


@pytest.mark.parametrize("earlier", [0, 2])
@pytest.mark.parametrize("late", [["FA"], ["A", "FA"], ["FA", "A", "A"]])
def test_bpf_map_migration_keeps_packets_that_pass_while_their_entry_is_merged(
    here: Node, later: Path, pins: Path, monkeypatch: pytest.MonkeyPatch, earlier: int, late: list[str]
) -> None:
    exchange, pending = RawTable.exchange_bytes, list(late)

    def exchange_after_packet(table: RawTable, key: bytes, value: bytes) -> bytes | None:
        if pending:
            run(here, objects, tcp(A, B, 40000, flags=pending.pop(0)), "lxc1")
        return exchange(table, key, value)

    with load_later(here, later, pins) as objects:
        migration = Migration(objects, pins)
        migration.copy()
        here.run("from_pod", tcp(A, B, 40000, flags="A"), "lxc1")
        migration.commit()
        for _ in range(earlier):
            run(here, objects, tcp(A, B, 40000, flags="A"), "lxc1")
        monkeypatch.setattr(RawTable, "exchange_bytes", exchange_after_packet)
        migration.finish()
        (after,) = entries(pins / "cilia_ct4").values()
    assert sorted(after[f"side[{side}].packets"] for side in (0, 1)) == [1, 2 + earlier + len(late)]
    assert any(after[f"side[{side}].tcp_flags"] & 1 for side in (0, 1)), "the FIN that passed during the merge"


def test_flow_opened_during_bpf_map_migration_stays_established(here: Node, later: Path, pins: Path) -> None:
    with load_later(here, later, pins) as objects:
        migration = Migration(objects, pins)
        migration.copy()
        here.run("from_pod", tcp(A, B, 41000), "lxc1")
        migration.commit()
        run(here, objects, tcp(A, B, 42000), "lxc1")
        migration.finish()
        here.events()
        for port in (40000, 41000, 42000):
            assert run(here, objects, tcp(B, A, 80, port, flags="SA"), "lxc2") == TC_ACT_REDIRECT
        assert here.events() == []


def test_bpf_map_migration_preserves_enforced_policy(here: Node, later: Path, pins: Path) -> None:
    with load_later(here, later, pins) as objects:
        migration = Migration(objects, pins)
        migration.copy()
        for port, verdict in ((80, TC_ACT_REDIRECT), (81, TC_ACT_SHOT)):
            assert run(here, objects, tcp(A, B, 45000, port), "lxc1") == verdict
        migration.commit()
        migration.finish()
        assert run(here, objects, tcp(B, A, 46000), "lxc2") == TC_ACT_SHOT
        assert [event.kind for event in here.events()] == [EventKind.VERDICT, EventKind.DROP, EventKind.DROP]
        assert here.counted(Outcome.FORWARDED, Hook.FROM_POD) == 3


def test_legacy_bpf_maps_with_old_pin_names_keep_enforcing_policy(here: Node, pins: Path) -> None:
    for new, old in OLD_MAP_NAMES.items():
        (pins / new).rename(pins / old)
    with load_later(here, OBJECTS_DIR / "cilia.o", pins) as objects:
        migrate(objects, pins)
        for port, verdict in ((80, TC_ACT_REDIRECT), (81, TC_ACT_SHOT)):
            assert run(here, objects, tcp(A, B, 45000, port), "lxc1") == verdict
        assert {pin.name for pin in pins.iterdir()} == objects.maps.keys()


def test_bpf_map_migration_replaces_old_map_pins(here: Node, later: Path, pins: Path) -> None:
    ids = {pin.name: open_map_info(pin).id for pin in pins.iterdir()}
    with load_later(here, later, pins) as objects:
        assert set(objects.remade) == {*TABLES, "cilia_policy"}
        migrate(objects, pins)
        remade = set(objects.remade)
    assert {name for name, number in ids.items() if open_map_info(pins / name).id != number} == remade
    assert {pin.name for pin in pins.iterdir()} == ids.keys()
    with load_later(here, later, pins) as again:
        assert again.remade == ()


def test_resized_bpf_map_keeps_its_entries(here: Node, pins: Path) -> None:
    with load_later(here, OBJECTS_DIR / "cilia.o", pins, cilia_ct4=8192, cilia_policy=512) as objects:
        assert set(objects.remade) == {"cilia_ct4", "cilia_ct4_index", "cilia_policy"}
        migrate(objects, pins)
        assert run(here, objects, tcp(B, A, 80, 40000, flags="A"), "lxc2") == TC_ACT_REDIRECT
        assert here.events() == []
    assert open_map_info(pins / "cilia_ct4").max_entries == 8192


def test_shrunk_conntrack_table_keeps_as_many_flows_as_fit(here: Node, pins: Path) -> None:
    for port in range(1, 200):
        here.run("from_pod", tcp(A, B, port), "lxc1")
    before = entries(pins / "cilia_ct4")
    with load_later(here, OBJECTS_DIR / "cilia.o", pins, cilia_ct4=8) as objects:
        migrate(objects, pins)
    after = entries(pins / "cilia_ct4")
    assert len(after) == 8
    assert after.items() <= before.items()


def test_conntrack_entries_migrate_from_legacy_kernel_hash_map(here: Node, pins: Path, tmp_path: Path) -> None:
    """There earlier versions had them."""
    for name in TABLES:
        (pins / name).unlink()
    compile_bpf(ROOT / "bpf/tests/minimal.c", tmp_path / "minimal.o")
    with load(tmp_path / "minimal.o") as other, Map(other.map_fd("minimal_flows"), maps.CT4) as former:
        former.update(*here.flow())
        former.pin(pins / "cilia_ct4")
    with load_later(here, OBJECTS_DIR / "cilia.o", pins) as objects:
        migrate(objects, pins)
        assert run(here, objects, tcp(B, A, 80, 40000, flags="A"), "lxc2") == TC_ACT_REDIRECT
        assert here.events() == []
    assert len(entries(pins / "cilia_ct4")) == 1


def test_older_format_conntrack_table_is_rehashed_on_resize(pins: Path, tmp_path: Path) -> None:
    reply, file = tcp(B, A, 80, 40000, flags="A"), compile_variant(tmp_path, FORMAT_2, programs=POD_PROGRAMS)
    with node(file, pins=pins, programs=POD_PROGRAMS) as here:
        populate(here)
        here.allow(A, EGRESS)
        here.allow(B, INGRESS, protocol=6, port=80)
        assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_REDIRECT
        for size, is_kept in ((SIZES["cilia_ct4"], True), (8192, False)):
            with load_later(here, OBJECTS_DIR / "cilia.o", pins, cilia_ct4=size) as objects:
                assert ("cilia_ct4" not in objects.remade) is is_kept
                migrate(objects, pins)
                assert bool(read_header(pins / "cilia_ct4_index").step) is is_kept
                assert run(here, objects, reply, "lxc2") == TC_ACT_REDIRECT
                with objects.map(maps.CT4) as flows:
                    assert [side.kind for side in flows.lookup(here.flow()[0]).side] == [NextHopKind.POD] * 2
        with pytest.raises(MapMismatch, match="hash"):
            load_later(here, file, pins, cilia_ct4=8192)


def test_migration_to_undersized_bpf_map_fails_and_changes_nothing(here: Node, pins: Path) -> None:
    ids = {pin.name: open_map_info(pin).id for pin in pins.iterdir()}
    with (
        load_later(here, OBJECTS_DIR / "cilia.o", pins, cilia_policy=1) as objects,
        pytest.raises(MapFull, match="policy"),
    ):
        Migration(objects, pins).copy()
    assert {pin.name: open_map_info(pin).id for pin in pins.iterdir()} == ids


def test_bpf_map_migration_aborts_if_value_does_not_fit_new_format(here: Node, pins: Path, tmp_path: Path) -> None:
    here.allow(A, EGRESS, protocol=17, port=53, cookie=300)
    narrow = compile_variant(tmp_path, SMALLER_NAMES, source="maps/policy.h")
    options = LoadOptions(max_entries={"cilia_policy": SIZES["cilia_policy"]}, pin_directory=pins, migrate=True)
    with load(narrow, options) as objects, pytest.raises(CannotMigrate, match="cilia_policy: cookie is 300"):
        Migration(objects, pins).copy()
    assert not (pins / NEXT_PINS_DIR).exists()


def test_bpf_map_migration_crash_before_commit_changes_nothing(here: Node, later: Path, pins: Path) -> None:
    ids = {pin.name: open_map_info(pin).id for pin in pins.iterdir()}
    with load_later(here, later, pins) as objects:
        Migration(objects, pins).copy()
    recover(pins)
    assert {pin.name: open_map_info(pin).id for pin in pins.iterdir()} == ids


@pytest.mark.parametrize("moved", [0, 1, 2, 7])
def test_bpf_map_migration_crash_after_commit_is_completed_on_recovery(
    here: Node, later: Path, pins: Path, moved: int
) -> None:
    with load_later(here, later, pins) as objects:
        migration = Migration(objects, pins)
        migration.copy()
        migration.commit()
        here.run("from_pod", tcp(A, B, 41000), "lxc1")
        for pin in sorted((pins / COMMIT_MARKER).iterdir())[:moved]:
            pin.rename(pins / pin.name)
    recover(pins)
    assert not (pins / COMMIT_MARKER).exists()
    here.events()
    with load_later(here, later, pins) as objects:
        assert objects.remade == ()
        ports = (40000,) if moved else (40000, 41000)
        for port in ports:
            assert run(here, objects, tcp(B, A, 80, port, flags="SA"), "lxc2") == TC_ACT_REDIRECT
        assert here.events() == []
        assert run(here, objects, tcp(A, B, 45000, 81), "lxc1") == TC_ACT_SHOT


def test_ipv6_conntrack_grows_with_an_ipv6_pool_and_stays_large_without_it(here: Node, pins: Path) -> None:
    assert not may_have_ipv6("", pins / "absent")
    for pool6, expected in (("", 8192), ("six", 131072), ("", 131072)):
        size = max_entries(MapSizes(), 1 << 30, has_ipv6=may_have_ipv6(pool6, pins))["cilia_ct6"]
        with load_later(here, OBJECTS_DIR / "cilia.o", pins, cilia_ct6=size) as objects:
            migrate(objects, pins)
        assert open_map_info(pins / "cilia_ct6").max_entries == expected
