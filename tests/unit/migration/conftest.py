"""Runs ``cilia migrate check`` on a repository that a test describes."""

import shutil
from pathlib import Path

import msgspec
import pytest

from cilia.cli.commands.cli import main
from cilia.contracts.migration import MigrationReport
from laboratory.kubernetes.binaries import PREFIX
from tests.unit.cli.commands.test_migrate_check import Check, failing


@pytest.fixture
def check(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Check:
    monkeypatch.chdir(tmp_path)

    def run(files: dict[str, str], *options: str, path: str = ".") -> MigrationReport:
        for name, text in files.items():
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).write_text(text)
        code = main(["migrate", "check", "-f", path, "-o", "json", *options])
        output = capsys.readouterr()
        assert code < 2, output.err
        report = msgspec.json.decode(output.out, type=MigrationReport)
        assert code == bool(failing(report))
        return report

    return run


@pytest.fixture
def kustomize(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(PREFIX / "bin"), prepend=":")
    if not (shutil.which("kustomize") or shutil.which("kubectl")):
        pytest.skip("neither kustomize nor kubectl is installed")
