"""Memory barriers: objects for arm64 have them, objects for x86-64 don't and load nowhere else.

Neither x86-64 nor QEMU reorders accesses as arm64 does, so these tests read the instructions.
"""

import os
import re
import subprocess
from pathlib import Path

import pytest

from cilia.kernel.datapath.errors import WrongArchitecture
from cilia.kernel.datapath.objects import load
from tools.bpf_stack import FRAMES, LIMIT, deepest_chains, depth
from tools.build import ROOT, compile_bpf

BARRIER = re.compile(r"= xchg32_32\(r10 - ")
ORDERED = {
    "cilia": {
        "store_entry": 2,
        "release_slot": 1,
        "search_set": 2,
        "find_slot": 2,  # the table
        "fast_from_pod": 4,
        "fast_from_overlay": 4,
        "stage_conntrack": 2,
        "pass_known": 1,
        "revalidate": 6,
        "evaluate_direction": 5,
        "locate_source": 1,
        "locate_destination": 1,
        "stage_policy": 1,
        "load_service_entry": 1,
        "stage_service_entry": 2,
        "find_exact_frontend": 1,
        "take_by_affinity": 1,
        "stage_snat": 1,
        "stage_reverse_nat": 1,
        "check_mapping": 1,
        "stage_nodeport": 4,
        "keeps_backend": 2,
        "lookup_route": 1,
        "relay_to_backend": 2,
    },
    "sockets": {"find_exact_frontend": 1, "sendmsg4": 1, "sendmsg6": 1},
    "xdp": {"balance_xdp": 12},
}
"""Object -> function that shares state without a lock -> barriers that it has at least."""
WRITER = """
#include "lib/table/store.h"

__noinline int overwrite(struct ct4_slot *slot, const struct ct_key *key, const struct ct_entry *entry)
{
	write_slot(4, (__u64 *)slot, key, entry);
	return 0;
}
"""


def functions(file: Path) -> dict[str, str]:
    command = ["llvm-objdump", "-d", "--mattr=+alu32", file]
    listing = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    _, *parts = re.split(r"^[0-9a-f]+ <(?!LBB)(\w+)>:$", listing, flags=re.MULTILINE)
    return dict(zip(parts[::2], parts[1::2], strict=True))


def compiled(source: Path, directory: Path, machine: str) -> Path:
    target = directory / f"{source.stem}.o"
    compile_bpf(source, target, machine=machine)
    return target


@pytest.fixture(scope="module", params=ORDERED)
def for_arm64(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compiled(ROOT / f"bpf/{request.param}.c", tmp_path_factory.mktemp("arm64"), "aarch64")


def test_arm64_bpf_objects_have_memory_barriers_where_state_is_shared(for_arm64: Path) -> None:
    found = {name: len(BARRIER.findall(code)) for name, code in functions(for_arm64).items()}
    assert {name: found[name] for name, least in ORDERED[for_arm64.stem].items() if found[name] < least} == {}


def test_arm64_bpf_objects_stay_within_stack_limits(for_arm64: Path) -> None:
    assert max(map(depth, deepest_chains(for_arm64))) <= LIMIT
    assert max(map(len, deepest_chains(for_arm64, len))) <= FRAMES


@pytest.mark.parametrize(("machine", "barrier"), [("x86_64", []), ("aarch64", ["barrier"]), ("riscv64", ["barrier"])])
def test_bpf_entry_overwrite_has_memory_barrier_after_header_except_on_x86(
    tmp_path: Path, machine: str, barrier: list[str]
) -> None:
    (tmp_path / "writer.c").write_text(WRITER)
    code = functions(compiled(tmp_path / "writer.c", tmp_path, machine))["overwrite"]
    steps = [offset or "barrier" for offset in re.findall(rf"\t\*\(u64 \*\)\(r\d \+ (\d+)\) =|{BARRIER.pattern}", code)]
    assert steps == ["0", "8", "16", *barrier, *map(str, range(24, 192, 8))]


def pretend_machine(monkeypatch: pytest.MonkeyPatch, machine: str) -> None:
    system = os.uname_result((*os.uname()[:4], machine))
    monkeypatch.setattr(os, "uname", lambda: system)


@pytest.mark.parametrize("name", ["sockets", "xdp"])
def test_x86_bpf_object_is_refused_on_arm64(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    target = compiled(ROOT / f"bpf/{name}.c", tmp_path, "x86_64")
    pretend_machine(monkeypatch, "aarch64")
    with pytest.raises(WrongArchitecture, match=f"{name}.o was built for x86_64 .* that aarch64 needs"):
        load(target)


@pytest.mark.parametrize("machine", ["aarch64", "x86_64"])
def test_arm64_bpf_object_loads_on_both_arm64_and_x86(
    for_arm64: Path, monkeypatch: pytest.MonkeyPatch, machine: str
) -> None:
    pretend_machine(monkeypatch, machine)
    with load(for_arm64) as loaded:
        assert loaded.programs
