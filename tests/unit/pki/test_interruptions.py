"""Tests that an interrupted ``cilia pki`` command completes when it is run again."""

import os
import shutil
import ssl
from collections.abc import Callable
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from cilia.contracts.principals import read_principal
from cilia.net.tls import AUTHORITIES, CERTIFICATE, KEY
from cilia.pki.directory import PkiDirectory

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


def breaks_off(pki: PkiDirectory, step: Callable[[PkiDirectory], object], after: int) -> bool:
    """Carry out a step until it has changed files so often; tell whether it was interrupted."""
    left = after

    def limited(act: Callable[..., Any]) -> Callable[..., Any]:
        def perform(*args: Any, **kwargs: Any) -> Any:
            nonlocal left
            left -= 1
            if left < 0:
                raise KeyboardInterrupt
            return act(*args, **kwargs)

        return perform

    with pytest.MonkeyPatch.context() as patch:
        for name in ACTS:
            patch.setattr(os, name, limited(getattr(os, name)))
        try:
            step(pki)
        except KeyboardInterrupt:
            return True
    return False


def require_whole(pki: PkiDirectory) -> None:
    """Make sure that everybody can show who he is, and trusts the others."""
    for principal in pki.holders():
        place = pki.of(principal)
        context = ssl.create_default_context(cafile=str(place / AUTHORITIES))
        context.load_cert_chain(place / CERTIFICATE, place / KEY)


@pytest.fixture
def tmp_path():
    """A directory in memory: each test writes and syncs thousands of files."""
    with TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory)


@pytest.mark.parametrize("name", STEPS)
def test_a_command_that_is_interrupted_anywhere_is_completed_by_the_same_again(tmp_path: Path, name: str) -> None:
    (tmp_path / "before").mkdir()
    for former in list(STEPS)[: list(STEPS).index(name)]:
        STEPS[former](PkiDirectory(tmp_path / "before", "test"))
    for after in count():
        pki = PkiDirectory(shutil.copytree(tmp_path / "before", tmp_path / str(after)), "test")
        if not breaks_off(pki, STEPS[name], after):
            break
        STEPS[name](pki)
        require_whole(pki)
        shutil.rmtree(pki.path)
    assert after > 20
