"""The full package, installed from the wheel, the sdist and a git URL."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from cilia import __version__, find_commit
from laboratory.programs.environment import Environment
from tools.tree import ROOT

pytestmark = pytest.mark.timeout(900)

LOADED_LIBBPF = """
import cilia.kernel.datapath.descriptor
print(next(line.split()[-1] for line in open("/proc/self/maps") if "/libbpf" in line))
"""


@pytest.fixture(scope="module", params=["wheel", "sdist", "git"])
def source(request):
    return request.param


@pytest.fixture(scope="module")
def installed(source, packages, no_compiler, tmp_path_factory):
    environment = Environment.create(tmp_path_factory.mktemp(source))
    if source == "wheel":
        environment.run("pip", "install", packages.wheel, PATH=no_compiler)
    else:
        environment.run("pip", "install", packages.sdist if source == "sdist" else f"git+{ROOT.as_uri()}")
    environment.install_nats()
    yield environment
    shutil.rmtree(environment.prefix)


def files_in(directory):
    paths = (path for path in directory.rglob("*") if path.is_file() and path.suffix != ".pyc")  # pip adds those
    return {path.relative_to(directory): path.read_bytes() for path in paths}


def test_installed_package_reports_its_version_and_commit(installed, source):
    shown = json.loads(installed.run("cilia", "version", "--client", "-o", "json"))
    commit = find_commit().removesuffix("-dirty") if source == "git" else find_commit()
    assert (shown["cilia"], shown["commit"]) == (__version__, commit)


def test_package_ships_systemd_units_helm_chart_and_examples_but_no_test_helpers(installed):
    (site,) = installed.prefix.glob("lib/*/site-packages")
    assert files_in(installed.prefix / "share/cilia/systemd") == files_in(ROOT / "deploy/systemd")
    chart, commit = files_in(ROOT / "deploy/helm/cilia"), (site / "cilia/COMMIT").read_text().strip()
    tag = f"appVersion: {__version__}".encode()
    chart[Path("Chart.yaml")] = chart[Path("Chart.yaml")].replace(tag, tag + f"-{commit}".encode())
    assert files_in(site / "cilia/chart") == chart
    assert files_in(site / "cilia/examples") == files_in(ROOT / "examples")
    assert not {"laboratory", "tests", "tools", "bench"} & {path.name for path in site.iterdir()}


def test_every_component_starts_and_prints_its_help(installed):
    programs = [path.name for path in installed.prefix.glob("bin/cilia-*")]
    assert {"cilia-agent", "cilia-dns", "cilia-dns-on-demand", "cilia-proxy", "cilia-proxy-on-demand"} <= set(programs)
    for program in programs:
        assert "usage" in installed.run(program, "--help")


def test_installed_cni_plugin_is_executable(installed):
    (plugin,) = installed.prefix.glob("lib/*/site-packages/cilia/kernel/cni/cilia-cni")
    assert b"supportedVersions" in subprocess.check_output(plugin, env={"CNI_COMMAND": "VERSION"}, input=b"{}")


def test_only_wheel_installation_uses_bundled_libbpf(installed, source):
    library = Path(installed.run("python", "-c", LOADED_LIBBPF).strip())
    assert library.is_relative_to(installed.prefix) == (source == "wheel")


def test_missing_shared_library_gives_one_line_error_naming_it(installed):
    (binding,) = installed.prefix.glob("lib/*/site-packages/cilia/kernel/datapath/_libbpf.abi3.so")
    original = binding.read_bytes()
    subprocess.run((Path(sys.executable).with_name("patchelf"), "--add-needed", "libbpf.so.99", binding), check=True)
    done = installed.attempt("cilia-agent", "--help")
    binding.write_bytes(original)
    (line,) = done.stderr.splitlines()
    assert done.returncode == 1
    assert "libbpf.so.99" in line
    assert "apt-get install libbpf1" in line


@pytest.mark.cluster
def test_installed_demo_runs_outside_source_directory(installed):
    assert "The demo passed" in installed.run("cilia", "demo")
