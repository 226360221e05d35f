"""The built files themselves: tags, licences, the chart, and a build without compilers."""

import subprocess
import sys
import tarfile
from pathlib import Path
from zipfile import ZipFile

import yaml

from cilia import __version__, find_commit
from laboratory.programs.environment import Environment


def test_auditwheel_confirms_the_platform_tag_of_the_full_wheel(packages):
    *start, platform = packages.wheel.stem.split("-")
    assert start == ["cilia", __version__, "cp311", "abi3"]
    assert platform.startswith("manylinux_2_")
    shown = subprocess.check_output((sys.executable, "-m", "auditwheel", "show", packages.wheel), text=True)
    assert f'consistent with the following platform tag: "{platform}"' in " ".join(shown.split())


def test_every_bundled_library_has_its_licence(packages):
    paths = list(map(Path, ZipFile(packages.wheel).namelist()))
    libraries = {path.name.partition("-")[0] for path in paths if path.parent.name == "cilia.libs"}
    licences = {path.name for path in paths if path.parent.name == "licenses"}
    assert libraries >= {"libbpf", "libelf"}
    assert all(any(name.startswith(library) for name in licences) for library in libraries)
    assert licences >= {"LICENSE", "LGPL-3", "GPL-3"}


def test_the_cli_wheel_has_no_compiled_file(packages):
    assert packages.cli.name == f"cilia_cli-{__version__}-py3-none-any.whl"
    wheel = ZipFile(packages.cli)
    assert [name for name in wheel.namelist() if wheel.read(name).startswith(b"\x7fELF")] == []


def test_helm_chart_archive_has_the_package_version_and_installs_the_images_of_its_commit(packages):
    with tarfile.open(packages.chart) as archive:
        chart = yaml.safe_load(archive.extractfile("cilia/Chart.yaml"))
    assert (chart["version"], chart["appVersion"]) == (__version__, f"{__version__}-{find_commit()}")
    for wheel, library in ((packages.wheel, "cilia"), (packages.cli, "cilia_cli/library/cilia")):
        assert yaml.safe_load(ZipFile(wheel).read(f"{library}/chart/Chart.yaml")) == chart


def test_source_build_error_shows_how_to_install_missing_compilers(packages, no_compiler, tmp_path):
    done = Environment.create(tmp_path).attempt("pip", "install", "--no-deps", packages.sdist, PATH=no_compiler)
    assert done.returncode == 1
    assert "apt-get install gcc clang llvm libc6-dev libbpf-dev python3-dev" in done.stderr
    assert "Traceback" not in done.stderr
