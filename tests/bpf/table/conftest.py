"""Compiles the BPF test programs for the conntrack table once."""

from pathlib import Path

import pytest

from tools.build import ROOT, compile_bpf


@pytest.fixture(scope="session")
def file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    target = tmp_path_factory.mktemp("table") / "table.o"
    compile_bpf(ROOT / "bpf/tests/table.c", target)
    return target
