"""The arm64 guest without apt or QEMU: its root, its copy of the project, and its command."""

from pathlib import Path

import pytest

from tools.build import PLUGIN
from tools.kernels import arm64
from tools.kernels.images import PACKAGES, CannotPrepare, Image
from tools.kernels.machine import kernel_parameters, qemu_command


@pytest.fixture
def commands(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[list[str]]:
    """Record the commands that fill a root; apt downloads one package."""
    ran: list[list[str]] = []

    def run(command: list[str]) -> str:
        ran.append(command)
        if command[0] == "apt-get":
            (tmp_path / "cache/archives/one.deb").touch()
        if command[0] == "dpkg-deb":
            for directory in ("etc", "usr/bin"):
                Path(command[-1], directory).mkdir(parents=True)
        return ""

    monkeypatch.setattr(arm64, "HOME", tmp_path)
    monkeypatch.setattr(arm64, "run", run)
    return ran


def test_every_kernel_in_test_matrix_has_an_arm64_package() -> None:
    assert arm64.KERNELS.keys() == PACKAGES.keys()


def test_arm64_package_download_uses_private_apt_state_directory(commands: list[list[str]], tmp_path: Path) -> None:
    arm64.prepare_root(tmp_path / "root")
    (apt,) = (command for command in commands if command[0] == "apt-get")
    private = {f"-oDir::State={tmp_path}", f"-oDir::State::status={tmp_path}/status", f"-oDir::Cache={tmp_path}/cache"}
    assert {"--download-only", "-oAPT::Architecture=arm64", *private} <= set(apt)


def test_arm64_vm_rootfs_is_rebuilt_only_when_packages_change(
    commands: list[list[str]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    arm64.prepare_root(tmp_path / "root")
    commands.clear()
    arm64.prepare_root(tmp_path / "root")
    assert commands == []
    monkeypatch.setattr(arm64, "PACKAGES", (*arm64.PACKAGES, "another"))
    arm64.prepare_root(tmp_path / "root")
    assert commands[0][-1] == "another"


def test_arm64_vm_rootfs_is_rebuilt_after_failed_wheel_install(
    commands: list[list[str]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_root: Path) -> None:
        raise CannotPrepare("no such wheel")

    with monkeypatch.context() as patch:
        patch.setattr(arm64, "_install_wheels", refuse)
        with pytest.raises(CannotPrepare):
            arm64.prepare_root(tmp_path / "root")
    arm64.prepare_root(tmp_path / "root")
    assert any("pip" in command for command in commands)


def test_arm64_vm_gets_arm64_programs_and_no_host_binaries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    native = [tmp_path / PLUGIN, tmp_path / "cilia/kernel/datapath/_libbpf.abi3.so"]
    for path in native:
        path.parent.mkdir(parents=True)
        path.touch()
    built: list[object] = []
    monkeypatch.setattr(arm64, "snapshot", lambda _tree: tmp_path)
    monkeypatch.setattr(arm64, "build_objects", lambda tree, **options: built.append((tree, options)))
    arm64.install_project()
    assert built == [(tmp_path, {"force": True, "machine": "aarch64"})]
    assert not any(path.exists() for path in native)


def test_arm64_vm_boots_with_its_own_rootfs_ports_and_python() -> None:
    image = Image("6.1.0-arm64", Path("/k"), Path("/i"), arm64.board("cortex-a72"), Path("/arm"), "/usr/bin/python3")
    words = kernel_parameters(image, Path("/cilia"), ["load"], accept=False).split()
    assert {"console=ttyAMA0", "CILIA_RESULTS=ttyS0", "CILIA_PYTHON=/usr/bin/python3"} <= set(words)
    command = qemu_command(image, "", console=Path("/c"), results=Path("/r"))
    assert (command[0], command[command.index("-cpu") + 1]) == ("qemu-system-aarch64", "cortex-a72")
    assert {"path=/arm", "readonly=on"} <= set(command[command.index("-virtfs") + 1].split(","))
