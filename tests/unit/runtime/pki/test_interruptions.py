"""Tests that an interrupted ``cilia pki`` command completes when it is run again."""

import os
import shutil
from collections.abc import Callable
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from cilia.contracts.principals import read_principal
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY
from cilia.runtime.pki.authority import read_certificate
from cilia.runtime.pki.directory import BASE_PRINCIPALS, PkiDirectory

NOW = datetime(2026, 5, 1, tzinfo=UTC)
AGENT = read_principal("agent.n1")
ACTS = ("open", "mkdir", "replace", "rename", "unlink", "rmdir")
"""Functions of ``os`` that change files; also what pathlib and shutil call."""


def init(pki: PkiDirectory) -> None:
    pki.complete([AGENT], ("127.0.0.1",), NOW)


STEPS: dict[str, Callable[[PkiDirectory], object]] = {
    "init": init,
    "rotate": lambda pki: pki.rotate(NOW),
    "prepare": lambda pki: pki.prepare_authority(NOW),
    "switch": lambda pki: pki.switch_authority(NOW),
    "retire": lambda pki: pki.retire_authority(NOW),
}


def interrupt_everywhere(pki: PkiDirectory, step: Callable[[PkiDirectory], object], copies: Path) -> list[Path]:
    """Run a step once, and return a copy of the directory for each state in which it could die."""
    states: list[Path] = []
    has_changed, is_copying = True, False

    def observed(act: Callable[..., Any]) -> Callable[..., Any]:
        def perform(*args: Any, **kwargs: Any) -> Any:
            nonlocal has_changed, is_copying
            if has_changed and not is_copying:
                is_copying = True
                states.append(shutil.copytree(pki.path, copies / str(len(states)), copy_function=shutil.copyfile))
                has_changed = is_copying = False
            result = act(*args, **kwargs)
            has_changed = True  # not after an error, such as removing a file that does not exist
            return result

        return perform

    with pytest.MonkeyPatch.context() as patch:
        for name in ACTS:
            patch.setattr(os, name, observed(getattr(os, name)))
        step(pki)
    return states


def require_whole(pki: PkiDirectory) -> None:
    """Check that every principal has its certificate's key, and trusts the current authority."""
    assert pki.holders().keys() == {*BASE_PRINCIPALS, AGENT}
    for place in map(pki.of, (*BASE_PRINCIPALS, AGENT)):
        certificate = x509.load_pem_x509_certificate((place / CERTIFICATE).read_bytes())
        assert load_pem_private_key((place / KEY).read_bytes(), None).public_key() == certificate.public_key()
        assert x509.load_pem_x509_certificates((place / CA_FILE).read_bytes())
        assert pki.is_trusted_by(place)


@pytest.fixture(autouse=True)
def parse_each_certificate_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.runtime.pki.files.read_certificate", cache(read_certificate))


@pytest.fixture
def tmp_path():
    """A directory in memory: each test writes and syncs thousands of files."""
    with TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory)


@pytest.mark.parametrize("name", STEPS)
def test_interrupted_pki_command_completes_on_rerun(tmp_path: Path, name: str) -> None:
    (tmp_path / "before").mkdir()
    for former in list(STEPS)[: list(STEPS).index(name)]:
        STEPS[former](PkiDirectory(tmp_path / "before", "test"))
    states = interrupt_everywhere(PkiDirectory(tmp_path / "before", "test"), STEPS[name], tmp_path)
    for state in states:
        pki = PkiDirectory(state, "test")
        STEPS[name](pki)
        require_whole(pki)
        shutil.rmtree(pki.path)
    assert len(states) > 20
