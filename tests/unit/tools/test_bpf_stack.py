"""Tests the BPF stack usage check on programs with known frame sizes."""

from pathlib import Path

import pytest

from tools import bpf_stack
from tools.build import compile_bpf

PROGRAM = """
#define NOINLINE __attribute__((noinline))
static long (*const helper)(void *) = (void *)1;

static NOINLINE int shallow(void) {{ char frame[8]; return helper(frame); }}
static NOINLINE int deep(void) {{ char frame[{bytes}]; return helper(frame); }}
{linkage} NOINLINE int middle(void) {{ char frame[40]; return helper(frame) + shallow() + deep(); }}

__attribute__((section("tc"))) int entry(void) {{ return shallow() + middle(); }}
"""


def compiled(directory: Path, frame_bytes: int, linkage: str = "static") -> Path:
    source, target = directory / "chain.c", directory / "chain.o"
    source.write_text(PROGRAM.format(bytes=frame_bytes, linkage=linkage))
    compile_bpf(source, target)
    return target


@pytest.mark.parametrize("linkage", ["static", ""])
def test_bpf_stack_check_rounds_up_each_frame_of_deepest_call_chain(tmp_path: Path, linkage: str) -> None:
    (chain,) = bpf_stack.deepest_chains(compiled(tmp_path, 200, linkage))
    assert [each.name for each in chain] == ["entry", "middle", "deep"]
    assert bpf_stack.depth(chain) == 32 + 64 + 224


@pytest.mark.parametrize(("frame_bytes", "status"), [(288, 0), (296, 1)])
def test_bpf_stack_check_fails_on_call_chain_over_stack_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], frame_bytes: int, status: int
) -> None:
    monkeypatch.setattr(bpf_stack, "OBJECTS_DIR", compiled(tmp_path, frame_bytes).parent)
    assert bpf_stack.main() == status
    assert ("too deep" in capsys.readouterr().out) == bool(status)


@pytest.mark.parametrize(("frames", "status"), [(6, 0), (7, 1)])
def test_bpf_stack_check_fails_on_call_chain_with_too_many_frames(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], frames: int, status: int
) -> None:
    calls = [f"__attribute__((noinline)) int f{n}(void) {{ return f{n - 1}() + 1; }}" for n in range(1, frames)]
    calls[-1] = '__attribute__((section("tc"))) ' + calls[-1]
    (tmp_path / "long.c").write_text(
        "\n".join(["volatile int v; __attribute__((noinline)) int f0(void) { return v; }", *calls])
    )
    compile_bpf(tmp_path / "long.c", tmp_path / "long.o")
    monkeypatch.setattr(bpf_stack, "OBJECTS_DIR", tmp_path)
    assert bpf_stack.main() == status
    assert ("too many" in capsys.readouterr().out) == bool(status)


@pytest.mark.parametrize(("maps", "faults"), [(63, []), (64, ["65 of 64 maps, too many: entry"])])
def test_bpf_map_count_includes_callees_and_variables(tmp_path: Path, maps: int, faults: list[str]) -> None:
    lines = ["static long (*const use)(void *) = (void *)1; const volatile int a = 0, b = 0;"]
    lines += [f'struct {{ int *key; }} m{n} __attribute__((section(".maps")));' for n in range(maps)]
    uses = " + ".join(f"use(&m{n})" for n in range(maps))
    lines.append(f"__attribute__((noinline)) int callee(void) {{ return {uses}; }}")
    lines.append('__attribute__((section("tc"))) int entry(void) { return callee() + a + b; }')
    (tmp_path / "maps.c").write_text("\n".join(lines))
    compile_bpf(tmp_path / "maps.c", tmp_path / "maps.o")
    assert list(bpf_stack.count_faults(tmp_path / "maps.o")) == faults
