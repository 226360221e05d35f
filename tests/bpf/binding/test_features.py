"""Tests that kernel features are found by probes, whatever the kernel's version number is."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from cilia.contracts.host_checks import HostFinding
from cilia.contracts.ids import NodeName
from cilia.kernel.datapath.features import BTF, finds_route_source, passes_probe, reads_kernel_context
from services.agent.base.config import Config
from services.agent.programs.preflight import kernel

RHEL_9 = "5.14.0-570.el9.x86_64"


@pytest.fixture
def release(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    real = os.uname()
    monkeypatch.setattr(os, "uname", lambda: os.uname_result((*real[:2], request.param, *real[3:])))
    passes_probe.cache_clear()
    yield request.param
    passes_probe.cache_clear()


@pytest.mark.usefixtures("release")
@pytest.mark.parametrize("release", [RHEL_9, "99.0.0"], indirect=True)
def test_feature_probes_agree_with_kernel_types_under_any_version_number() -> None:
    types = BTF.read_bytes()
    assert reads_kernel_context() is (b"\0bpf_rdonly_cast\0" in types)
    assert finds_route_source() is (b"\0BPF_FIB_LOOKUP_SRC\0" in types)


@pytest.mark.parametrize("release", [RHEL_9], indirect=True)
def test_node_check_warns_of_programs_that_do_not_load_and_not_of_version_number(
    release: str, refused_object: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "sockets.o").symlink_to(refused_object)
    monkeypatch.setattr(kernel, "OBJECTS_DIR", tmp_path)
    first, *others = kernel.check_kernel(Config(node=NodeName("here"), ipv4="192.0.2.1"))
    assert first == HostFinding.ok("kernel", f"Linux {release} loads the BPF programs")
    assert release not in str(others)
    assert "does not load the programs of balancer.sockets" in str(others)
