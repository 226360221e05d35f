"""Tests which packages a built wheel contains, by default and on request."""

import os
import subprocess
import sys
from pathlib import Path
from zipfile import ZipFile

ROOT = Path(__file__).parents[3]


def packages_of_wheel(directory: Path, **environment: str) -> set[str]:
    """Build the wheel and return the top-level names in it, without those of its metadata."""
    subprocess.run(
        [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(directory)],
        cwd=ROOT,
        env={name: value for name, value in os.environ.items() if name != "CILIA_LABORATORY"} | environment,
        check=True,
        capture_output=True,
    )
    (wheel,) = directory.glob("*.whl")
    assert "services/proxy/native/libcilia-envoy.so" in ZipFile(wheel).namelist()
    assert "cilia/envoy/xds/envoy.binpb" in ZipFile(wheel).namelist()
    assert "services/hubble/web/static/index.html" in ZipFile(wheel).namelist()
    names = {name.partition("/")[0] for name in ZipFile(wheel).namelist()}
    return {name for name in names if not name.endswith((".dist-info", ".data"))}


def test_default_wheel_contains_only_library_and_component_packages(tmp_path: Path) -> None:
    assert packages_of_wheel(tmp_path) == {"cilia", "services"}


def test_wheel_includes_test_helper_package_on_request(tmp_path: Path) -> None:
    assert packages_of_wheel(tmp_path, CILIA_LABORATORY="1") == {"cilia", "services", "laboratory"}
