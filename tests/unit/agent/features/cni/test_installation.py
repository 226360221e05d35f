"""Tests that the CNI plugin is installed atomically, without touching third-party files."""

import json
import os
import pickle
import random
import subprocess
import sys
import time
from pathlib import Path

import pytest

from services.agent.features.cni.installation import PROGRAM, install, render_conflist, uninstall
from services.agent.features.cni.settings import CniConfig

SOCKET, DELETIONS = Path("/run/x.cni"), Path("/var/x")


@pytest.fixture
def config(tmp_path: Path) -> CniConfig:
    return CniConfig(
        configuration=str(tmp_path / "net.d/05-cilia.conflist"),
        programs=str(tmp_path / "bin"),
        hooks=str(tmp_path / "hooks.d"),
    )


def test_cni_binary_and_config_are_installed_and_uninstalled(config: CniConfig, tmp_path: Path) -> None:
    (tmp_path / "net.d").mkdir()
    other = tmp_path / "net.d/10-other.conflist"
    other.write_text("{}")
    assert install(config, SOCKET, DELETIONS) == ""
    program = tmp_path / "bin/cilia-cni"
    assert (program.read_bytes(), program.stat().st_mode & 0o777) == (PROGRAM.read_bytes(), 0o755)
    network = json.loads(Path(config.configuration).read_text())
    assert (network["cniVersion"], network["plugins"][0]["socket"]) == ("0.4.0", "/run/x.cni")
    called = json.loads((tmp_path / "hooks.d/cilia.json").read_text())["hook"]
    assert (called["path"], called["args"]) == (str(program), ["cilia-cni", "/run/x.cni"])
    uninstall(config)
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == [other]


def test_cni_binary_is_replaced_only_if_corrupt_or_outdated(config: CniConfig, tmp_path: Path) -> None:
    program = tmp_path / "bin/cilia-cni"
    install(config, SOCKET, DELETIONS)
    first = program.stat().st_ino
    install(config, SOCKET, DELETIONS)
    assert program.stat().st_ino == first
    program.write_bytes(PROGRAM.read_bytes()[:1000])
    assert install(config, SOCKET, DELETIONS) == ""
    assert program.read_bytes() == PROGRAM.read_bytes()


def test_admin_written_cni_config_is_kept_and_reported(config: CniConfig) -> None:
    path = Path(config.configuration)
    path.parent.mkdir()
    path.write_text('{"name": "mine", "plugins": [{"type": "bridge"}]}')
    assert f"{path} was not written by Cilia" in install(config, SOCKET, DELETIONS)
    uninstall(config)
    assert "mine" in path.read_text()
    path.write_text('{"name": "mi')
    assert install(config, SOCKET, DELETIONS) == ""
    assert path.with_name(path.name + ".damaged").read_text() == '{"name": "mi'


def test_cni_install_write_failure_is_reported(config: CniConfig, tmp_path: Path) -> None:
    (tmp_path / "bin").touch()
    assert "failed to install the CNI plugin" in install(config, SOCKET, DELETIONS)


def kill_installations(config: CniConfig, tmp_path: Path) -> None:
    chance = random.Random(5)
    install(config, SOCKET, DELETIONS)
    program, network = tmp_path / "bin/cilia-cni", Path(config.configuration)
    whole = {PROGRAM.read_bytes()}
    for number in range(200):
        child = os.fork()
        if not child:
            install(config, Path(f"/run/{number}.cni"), DELETIONS)
            os._exit(0)
        time.sleep(chance.uniform(0, 0.004))
        os.kill(child, 9)
        os.waitpid(child, 0)
        assert json.loads(network.read_bytes())["name"] == "cilia"
        assert program.read_bytes() in whole


def test_cni_install_is_atomic_when_killed(config: CniConfig, tmp_path: Path) -> None:
    """Runs in a new process, because forking a worker that holds all tests is slow."""
    program = f"import pickle, sys, {__name__} as test; test.kill_installations(*pickle.load(sys.stdin.buffer))"
    root = Path(__file__).parents[5]
    subprocess.run([sys.executable, "-c", program], input=pickle.dumps((config, tmp_path)), cwd=root, check=True)


@pytest.mark.parametrize(("chained", "asking"), [((), ["cilia-cni"]), (("portmap",), ["portmap"])])
def test_only_one_chained_cni_plugin_gets_port_mappings_capability(chained: tuple[str, ...], asking: list[str]) -> None:
    plugins = json.loads(render_conflist(CniConfig(chained=chained), SOCKET, DELETIONS, for_kubernetes=True))["plugins"]
    assert [each["type"] for each in plugins if each["capabilities"].get("portMappings")] == asking
