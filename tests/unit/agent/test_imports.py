"""Tests that the agent imports no heavy package, because every node would pay for it."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys
import services.agent.__main__
found = {name for name in sys.modules for each in FORBIDDEN if name == each or name.startswith(each + ".")}
sys.modules["nats.aio.transport"].aiohttp.ClientSession  # WebSocket URLs can still load it
sys.exit(", ".join(sorted(found)))
"""
FORBIDDEN = (
    "cilia.cli.commands",
    "cilia.store.kvstore",
    "cilia.model.policy",
    "laboratory",
    "services.agent.features.egress.policies",  # these features are imported only if they are on
    "services.agent.features.host_firewall.subsystem",
    "services.agent.features.hubble.export",
    "services.agent.features.hubble.subsystem",
    "aiohttp",
    "cffi",  # at run time the compiled binding needs _cffi_backend alone
    "google.protobuf",
    "grpc",
    "multiprocessing",
    "opentelemetry",
    "prometheus_client",
    "pycparser",
    "pyroute2",
    "sqlite3",
    "unittest",
    "yaml",
)


def imported(program: str) -> str:
    """Return which forbidden packages a program imports."""
    whole = program.replace("FORBIDDEN", repr(FORBIDDEN))
    return subprocess.run([sys.executable, "-c", whole], capture_output=True, text=True, check=False).stderr.strip()


def test_agent_imports_no_heavy_python_package() -> None:
    assert imported(PROGRAM) == ""


@pytest.mark.parametrize("package", ["yaml", "pyroute2"])
def test_import_check_detects_heavy_python_package(package: str) -> None:
    assert package in imported(f"import {package}\n{PROGRAM}").split(", ")
