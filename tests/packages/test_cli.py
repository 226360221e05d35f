"""The package with the command line alone, installed and run with no compiler on PATH."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from cilia import __version__, find_commit
from laboratory.programs.environment import Environment
from laboratory.requests import register
from tests.services.conftest import servers as servers
from tests.services.conftest import stage as stage
from tools.tree import ROOT

LIBRARY = "import sys, cilia_cli; sys.path.append(cilia_cli.__path__[0] + '/library')\n"
IMPORT_WITHOUT_LINUX = """
import asyncio, ctypes, importlib, os, pkgutil, select, socket, time
linux = ("AF_NETLINK", "AF_PACKET", "CLOCK_BOOTTIME", "CLONE_", "O_PATH", "O_TMPFILE", "SOCK_CLOEXEC", "SO_BINDTO",
         "SO_MARK", "SO_PEERCRED", "TCP_KEEPIDLE", "TCP_USER", "epoll", "eventfd", "memfd", "pidfd", "sched_", "setns")
for module in (os, select, socket, time):
    for name in dir(module):
        if name.startswith(linux):
            delattr(module, name)
ctypes.CDLL = lambda *arguments, **options: object()
def refuse(event, arguments):
    assert event != "open" or not str(arguments[0]).startswith(("/proc", "/sys")), arguments
sys.addaudithook(refuse)
import cilia.cli.commands
for module in pkgutil.walk_packages(cilia.cli.commands.__path__, "cilia.cli.commands."):
    print(importlib.import_module(module.name).__name__)
"""


@pytest.fixture(scope="module")
def cli(packages, no_compiler, tmp_path_factory):
    environment = Environment.create(tmp_path_factory.mktemp("cli"))
    environment.run("pip", "install", packages.cli, PATH=no_compiler)
    yield environment
    shutil.rmtree(environment.prefix)


@pytest.mark.parametrize(
    "source", [f"{ROOT}/packages/cli", f"git+{ROOT.as_uri()}#subdirectory=packages/cli"], ids=["checkout", "git"]
)
def test_the_cli_builds_from_source_and_validates_policies(source, no_compiler, tmp_path):
    environment = Environment.create(tmp_path)
    environment.run("pip", "install", source, PATH=no_compiler)
    assert environment.run("cilia", "version", "--client").startswith(
        f"cilia {__version__}\ncommit {find_commit()[:8]}"
    )
    assert json.loads(environment.run("cilia", "policy", "validate", "-f", ROOT / "examples/shop", "-o", "json"))


def test_cli_accepts_the_example_policies_and_rejects_a_misspelt_policy(cli, no_compiler, tmp_path):
    cli.run("cilia", "demo", "--copy-examples", tmp_path / "examples")
    policy = tmp_path / "examples/shop/backend.yaml"
    cli.run("cilia", "validate", "-f", policy.parent, PATH=no_compiler)
    policy.write_text(policy.read_text().replace("ingress:", "ingres:"))
    done = cli.attempt("cilia", "validate", "-f", policy, PATH=no_compiler)
    assert done.returncode
    assert "backend.yaml" in done.stdout + done.stderr
    assert "Traceback" not in done.stderr


def test_cli_only_package_imports_every_command_without_linux_or_server_dependencies(cli):
    assert "cilia.cli.commands.admin.install" in cli.run("python", "-c", LIBRARY + IMPORT_WITHOUT_LINUX).split()
    assert "install" in cli.run("cilia", "completion", "bash")


async def test_cli_only_package_works_with_running_control_plane(cli, stage):
    async def cilia(line):
        target = ("--nats", stage.nats.url, "--cluster", stage.cluster)
        done = await asyncio.to_thread(cli.attempt, "cilia", *line.split(), *target)
        assert "Traceback" not in done.stderr
        return done.stdout + done.stderr

    async with stage.inside("ipam"), stage.inside("identity"), stage.inside("policy"):
        await register(stage.bus, "node1")
        assert "not ready: node1" in await cilia("status")
        assert "default-deny" in await cilia(f"policy apply -f {ROOT}/examples/shop")
        assert "DENIED" in await cilia("policy explain --from-labels a=b --to-labels app=db -n shop --port 80")
        assert "node1" in await cilia("observe --last 1 -o jsonpb")
        assert "node1" in await cilia("version -o wide")


def test_cli_only_package_offers_the_typed_python_client(cli):
    module = Path(cli.run("python", "-I", "-c", "from cilia.client import api; print(api.__file__)").strip())
    assert module.is_relative_to(cli.prefix)
    assert (module.parents[1] / "py.typed").is_file()


def test_cli_only_package_finds_bundled_helm_chart(cli):
    found = cli.run("python", "-c", LIBRARY + "from cilia.cli.commands.kubernetes.release import chart; print(chart())")
    assert found.startswith(str(cli.prefix))
    assert Path(found.strip(), "Chart.yaml").is_file()


@pytest.mark.parametrize("command", ["demo", "cluster up", "docker serve", "node check", "cleanup"])
def test_cli_only_package_prints_one_line_error_if_command_needs_full_package(cli, command):
    done = cli.attempt("cilia", *command.split())
    (line,) = done.stderr.splitlines()
    assert (done.returncode, "needs the full package" in line) == (1, True)


def test_full_package_takes_precedence_over_cli_only_package_until_uninstalled(packages, tmp_path):
    both = Environment.create(tmp_path)
    both.run("pip", "install", "--no-deps", packages.wheel)
    both.run("pip", "install", packages.cli)
    command = ("cleanup", "--config", "missing.toml")
    assert "no such file" in both.attempt("cilia", *command).stderr
    both.run("pip", "uninstall", "-y", "cilia-cli")
    assert "no such file" in both.attempt("python", "-m", "cilia.cli.commands.cli", *command).stderr
    both.run("pip", "install", packages.cli)
    both.run("pip", "uninstall", "-y", "cilia")
    assert "needs the full package" in both.attempt("python", "-m", "cilia_cli", *command).stderr
