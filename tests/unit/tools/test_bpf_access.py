"""The lint that only cilia/kernel/datapath calls bpf(2)."""

import pytest

from tools.bpf_access import ALLOWED, accesses
from tools.tree import ROOT, Source, read_tree


def ways(text: str, path: str = "services/agent/one.py") -> list[str]:
    return [access.way for access in accesses(Source(path, text))]


@pytest.mark.parametrize(
    ("text", "way"),
    [
        ("import ctypes\n", "import ctypes"),
        ("import ctypes.util\n", "import ctypes.util"),
        ("def f():\n    import cffi\n", "import cffi"),
        ("from ctypes import CDLL\n", "import ctypes"),
        ("from cilia.kernel.datapath._libbpf import lib\n", "import cilia.kernel.datapath._libbpf"),
        ("from cilia.kernel.datapath import maps, _libbpf\n", "import cilia.kernel.datapath._libbpf"),
        ("importlib.import_module('cilia.kernel.datapath._libbpf')\n", "'cilia.kernel.datapath._libbpf'"),
        ("libc.syscall(321, 5)\n", ".syscall"),
        ("getattr(libc, 'syscall')\n", "'syscall'"),
        ("run(['bpftool', 'map', 'dump'])\n", "'bpftool'"),
        ("run('/usr/sbin/bpftool prog')\n", "'/usr/sbin/bpftool prog'"),
        ("CDLL('libbpf.so.1')\n", "'libbpf.so.1'"),
    ],
)
@pytest.mark.parametrize("path", ["services/agent/one.py", "cilia/bus.py", "cilia/cli/commands/network/map.py"])
def test_lint_reports_bpf_syscall_use_outside_datapath_package(text: str, way: str, path: str) -> None:
    assert ways(text, path) == [way]


@pytest.mark.parametrize(
    "path", ["cilia/kernel/datapath/maps.py", "tests/bpf/rig.py", "tools/proofs/bcc.py", "bench/one.py"]
)
def test_bpf_syscall_lint_allows_datapath_package_and_unshipped_code(path: str) -> None:
    assert ways("import ctypes\nlibc.syscall(321)\nrun('bpftool')\n", path) == []


@pytest.mark.parametrize(
    "text",
    [
        "from cilia.kernel.datapath.maps import Map\n",
        "import ctypes_like\n",
        "from cilia.kernel.datapath import maps\n",
        '"""As bpftool and libbpf do."""\n',
        'class A:\n    size: int\n    """As libbpf counts it."""\n',
        "# bpftool shows it\nsyscalls = 1\n",
    ],
)
def test_bpf_syscall_lint_ignores_datapath_map_api_and_comments(text: str) -> None:
    assert ways(text) == []


def test_bpf_syscall_lint_violation_names_file_line_and_rule() -> None:
    (access,) = accesses(Source("cilia/bus.py", "\nimport ctypes\n"))
    assert str(access) == "cilia/bus.py:2: import ctypes: only cilia/kernel/datapath calls bpf(2)"


def test_bpf_syscall_lint_exemption_covers_one_module_in_one_file() -> None:
    assert ways("import ctypes\n", "cilia/runtime/net/netns.py") == []
    assert ways("import cffi\n", "cilia/runtime/net/netns.py") == ["import cffi"]
    assert ways("libc.syscall(321)\n", "cilia/runtime/net/netns.py") == [".syscall"]


def test_repository_has_no_bpf_syscall_lint_violations_or_unused_exemptions() -> None:
    sources = read_tree(ROOT)
    assert [str(access) for source in sources for access in accesses(source)] == []
    used = {source.path for source in sources if any(module in source.text for module in ALLOWED.get(source.path, ()))}
    assert used == set(ALLOWED)
