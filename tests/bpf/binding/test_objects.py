"""Tests loading BPF objects: setting constants, reusing pinned maps, and error messages."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from cilia.kernel.datapath.errors import LoadFailed, MapMismatch, UnknownName, VariableMismatch
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.objects import LoadedObject, LoadOptions, load
from cilia.kernel.datapath.programs import Program, skb_context
from tests.bpf.binding.layouts import HASH

PACKET = bytes(64)


def run(file: Path, program: str, **variables: int | bytes) -> int:
    with load(file, LoadOptions(variables=variables)) as loaded:
        return loaded.program(program).test_run(PACKET).retval


def test_bpf_constant_has_its_default_until_it_is_set(fixture_object: Path) -> None:
    assert run(fixture_object, "give_answer") == 7
    assert run(fixture_object, "give_answer", answer=42) == 42


def test_network_order_bpf_constant_is_converted_to_big_endian(fixture_object: Path) -> None:
    assert run(fixture_object, "give_port", port=0x1234) == int.from_bytes(b"\x12\x34", sys.byteorder)


def test_bpf_array_constant_can_be_set_from_bytes(fixture_object: Path) -> None:
    assert run(fixture_object, "give_mac", mac=bytes([1, 2, 3, 4, 5, 6])) == 6


def test_unknown_bpf_constant_error_lists_existing_constants(fixture_object: Path) -> None:
    with pytest.raises(UnknownName, match=r"fixture\.o: no variable 'anwser'; it has answer, mac, port"):
        load(fixture_object, LoadOptions(variables={"anwser": 1}))


@pytest.mark.parametrize(
    ("name", "value"), [("answer", 1 << 32), ("answer", -1), ("answer", b"\0\0"), ("mac", b"12345")]
)
def test_bpf_variable_size_mismatch_error_names_the_variable(
    fixture_object: Path, name: str, value: int | bytes
) -> None:
    with pytest.raises(VariableMismatch, match=f"variable '{name}' has [46] bytes"):
        load(fixture_object, LoadOptions(variables={name: value}))


def test_verifier_error_includes_program_name_and_log_tail(refused_object: Path) -> None:
    with pytest.raises(LoadFailed, match=r"invalid mem access|invalid access to packet") as refused:
        load(refused_object)
    assert refused.value.program == "read_unchecked"
    assert refused.value.errno == 13


def test_missing_bpf_object_file_raises_load_error(tmp_path: Path) -> None:
    with pytest.raises(LoadFailed, match="ENOENT"):
        load(tmp_path / "none.o")


def test_only_requested_bpf_programs_are_loaded(fixture_object: Path) -> None:
    with load(fixture_object, LoadOptions(programs=frozenset({"give_answer"}))) as loaded:
        assert set(loaded.programs) == {"give_answer"}
        with pytest.raises(UnknownName, match="no program 'give_port'; it has give_answer"):
            loaded.program("give_port")


def test_bpf_map_max_entries_can_be_overridden_at_load(fixture_object: Path) -> None:
    with load(fixture_object, LoadOptions(max_entries={"test_hash": 5000})) as loaded, loaded.map(HASH) as entries:
        assert entries.info.max_entries == 5000
        assert entries.memory_bytes > 5000 * 8


def test_named_bpf_maps_are_pinned_but_global_data_sections_are_not(fixture_object: Path, pins: Path) -> None:
    with load(fixture_object, LoadOptions(pin_directory=pins)):
        pass
    assert {path.name for path in pins.iterdir()} == {
        "test_hash",
        "test_trie",
        "test_words",
        "test_counts",
        "test_ring",
    }


def test_bpf_loader_reuses_maps_pinned_by_killed_process(fixture_object: Path, pins: Path) -> None:
    script = (
        "import os, signal, sys; from pathlib import Path\n"
        "from cilia.kernel.datapath.objects import LoadOptions, load\n"
        "from tests.bpf.binding.layouts import HASH\n"
        "loaded = load(Path(sys.argv[1]), LoadOptions(pin_directory=Path(sys.argv[2])))\n"
        "loaded.map(HASH).update(1, 11)\n"
        "loaded.program('give_answer').pin(Path(sys.argv[2]) / 'give_answer')\n"
        "os.kill(os.getpid(), signal.SIGKILL)\n"
    )
    died = subprocess.run([sys.executable, "-c", script, str(fixture_object), str(pins)], check=False, cwd=os.getcwd())
    assert died.returncode == -signal.SIGKILL
    with load(fixture_object, LoadOptions(pin_directory=pins)) as loaded, loaded.map(HASH) as adopted:
        assert adopted.lookup(1) == 11
        with Map.open_pinned(pins, HASH) as pinned:
            assert pinned.info.id == adopted.info.id
    with Program.open_pinned(pins / "give_answer") as program:
        assert program.test_run(PACKET).retval == 7


def test_pinned_bpf_map_with_incompatible_definition_is_rejected(fixture_object: Path, pins: Path) -> None:
    load(fixture_object, LoadOptions(pin_directory=pins)).close()
    with pytest.raises(MapMismatch, match="map test_hash: max_entries is 100, wanted 200") as refused:
        load(fixture_object, LoadOptions(pin_directory=pins, max_entries={"test_hash": 200}))
    assert refused.value.differences == {"max_entries": (100, 200)}


def test_prog_test_run_passes_skb_context_to_program(loaded: LoadedObject) -> None:
    ran = loaded.program("give_context").test_run(PACKET, skb_context(ifindex=1, mark=5, cb=(2,)))
    assert ran.retval == 2 * 100_000 + 1 * 1000 + 5


def test_xdp_test_run_returns_modified_packet(loaded: LoadedObject) -> None:
    packet = bytes(range(64))
    ran = loaded.program("shorten").test_run(packet, repeat=1)
    assert ran.retval == 2
    assert ran.packet == packet[4:]
