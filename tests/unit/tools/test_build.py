"""Tests that the build compiles only stale objects and fails on warnings."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tools import build
from tools.build import (
    OBJECTS,
    PLUGIN,
    ROOT,
    build_extension,
    build_objects,
    build_plugin,
    compile_bpf,
    include_flags,
    is_stale,
)

PROGRAM = '__attribute__((section("tc"), used)) int pass(void)\n{\n\treturn 0;\n}\n'


def touch(path: Path, seconds: int) -> Path:
    """Give a file, made if missing, a time of its last change."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    os.utime(path, (seconds, seconds))
    return path


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """Make a tree with one program, whose sources are old."""
    for path, text in (("bpf/one.c", PROGRAM), ("bpf/lib/a.h", ""), ("tools/build.py", "")):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)
        touch(tmp_path / path, 1000)
    return tmp_path


def test_missing_build_target_is_stale(tmp_path: Path) -> None:
    assert is_stale(tmp_path / "target", [])
    assert is_stale(tmp_path / "target", [touch(tmp_path / "source", 1)])


@given(target=st.integers(1, 9), sources=st.lists(st.integers(1, 9), max_size=4))
def test_build_target_is_stale_once_a_source_is_newer(
    tmp_path_factory: pytest.TempPathFactory, target: int, sources: list[int]
) -> None:
    directory = tmp_path_factory.mktemp("times")
    paths = [touch(directory / f"source{number}", seconds) for number, seconds in enumerate(sources)]
    assert is_stale(touch(directory / "target", target), paths) == any(seconds > target for seconds in sources)


def test_bpf_object_is_recompiled_only_when_source_changes(tree: Path) -> None:
    target = tree / OBJECTS / "one.o"
    for path, text in (("bpf/one.c", f'#include "lib/b.h"\n{PROGRAM}'), ("bpf/lib/b.h", '#include "lib/a.h"\n')):
        (tree / path).write_text(text)
        touch(tree / path, 1000)
    assert build_objects(tree) == [target]
    touch(target, 2000)
    touch(tree / "bpf/lib/unused.h", 3000)
    assert build_objects(tree) == []
    for source in ("bpf/one.c", "bpf/lib/a.h", "tools/build.py"):
        touch(target, 2000)
        touch(tree / source, 3000)
        assert build_objects(tree) == [target], source
        touch(tree / source, 1000)
    assert build_objects(tree, force=True) == [target]


def test_compiled_bpf_object_has_btf_but_no_dwarf(tree: Path) -> None:
    build_objects(tree)
    headers = subprocess.run(
        ["llvm-readelf", "-S", "-W", tree / OBJECTS / "one.o"], check=True, capture_output=True, text=True
    ).stdout
    assert ".BTF" in headers
    assert ".debug_info" not in headers


def test_compiler_warning_fails_build_and_keeps_old_object(tree: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (target,) = build_objects(tree)
    before = target.read_bytes()
    (tree / "bpf/one.c").write_text(PROGRAM.replace("return 0", "int unused; return 0"))
    with pytest.raises(subprocess.CalledProcessError):
        compile_bpf(tree / "bpf/one.c", target, tree)
    assert target.read_bytes() == before
    assert "unused" in capfd.readouterr().err


def test_up_to_date_c_extension_is_not_rebuilt(tmp_path: Path) -> None:
    touch(tmp_path / "cilia/kernel/datapath/native/ring.c", 1000)
    touch(tmp_path / "cilia/kernel/datapath/_libbpf.abi3.so", 2000)
    assert build_extension(tmp_path) == []


def test_failed_c_extension_build_keeps_old_binary(tmp_path: Path) -> None:
    native = tmp_path / "cilia/kernel/datapath/native"
    for name, text in (("native.h", ""), ("one.c", "int broken"), ("libbpf.cdef", ""), ("cilia.cdef", "")):
        touch(native / name, 3000)
        (native / name).write_text(text)
    target = touch(tmp_path / "cilia/kernel/datapath/_libbpf.abi3.so", 1000)
    target.write_text("as it was")
    with pytest.raises(Exception, match="Error"):
        build_extension(tmp_path, force=True)
    assert target.read_text() == "as it was"
    assert [path.name for path in target.parent.glob("*.so*")] == [target.name]


def test_cni_plugin_is_statically_linked_and_built_once(tmp_path: Path) -> None:
    source = touch(tmp_path / PLUGIN.with_suffix(".c"), 1000)
    source.write_bytes((ROOT / PLUGIN).with_suffix(".c").read_bytes())
    (target,) = build_plugin(tmp_path)
    headers = subprocess.run(["llvm-readelf", "-l", target], check=True, capture_output=True, text=True).stdout
    assert "INTERP" not in headers
    assert build_plugin(tmp_path) == []


def test_build_prints_only_recompiled_targets(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    forced: list[bool] = []

    def objects(*, force: bool) -> list[Path]:
        forced.append(force)
        return [ROOT / OBJECTS / "one.o"] if force else []

    monkeypatch.setattr(build, "build_objects", objects)
    monkeypatch.setattr(build, "build_extension", lambda *, force: [])
    monkeypatch.setattr(build, "build_plugin", lambda *, force: [])
    monkeypatch.setattr(build, "build_envoy_api", lambda *, force: [])
    monkeypatch.setattr(build, "build_envoy_library", lambda *, force: [])
    monkeypatch.setattr(build, "build_page", lambda *, force: [])
    monkeypatch.setattr(sys, "argv", ["build.py"])
    assert (build.main(), capsys.readouterr().out) == (0, "")
    monkeypatch.setattr(sys, "argv", ["build.py", "--force"])
    assert (build.main(), capsys.readouterr().out) == (0, f"{OBJECTS}/one.o\n")
    assert forced == [False, True]


def test_build_failure_prints_compiler_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def refuse(*, force: bool) -> list[Path]:
        raise subprocess.CalledProcessError(3, ["clang", "-c", Path("bpf/one.c")])

    monkeypatch.setattr(build, "build_objects", refuse)
    monkeypatch.setattr(sys, "argv", ["build.py"])
    assert build.main() == 1
    assert capsys.readouterr().err == "build: clang -c bpf/one.c: exit 3\n"


def test_build_include_path_has_project_and_host_compiler_headers(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    ours = f"-I{tmp_path / 'bpf'}"
    assert include_flags(tmp_path)[0] == ours
    monkeypatch.setattr("tools.build.shutil.which", lambda name: None)
    assert include_flags(tmp_path) == [ours]


def test_web_ui_is_rebuilt_when_source_or_lockfile_changes(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(build, "run_npm", lambda *_: None)
    page = tmp_path / build.PAGE
    assert build.build_page(tmp_path) == [page]
    page.parent.mkdir(parents=True)
    page.touch()
    os.utime(page, (4e9, 4e9))
    for name, counts in (("src/map/graph.ts", True), ("package-lock.json", True), ("node_modules/a/b.js", False)):
        source = tmp_path / "web" / name
        source.parent.mkdir(parents=True, exist_ok=True)
        source.touch()
        os.utime(source, (4.1e9, 4.1e9))
        assert bool(build.build_page(tmp_path)) == counts
        source.unlink()
