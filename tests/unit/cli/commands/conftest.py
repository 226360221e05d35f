"""Fixtures of the command line's tests."""

from collections.abc import Callable
from functools import partial
from unittest.mock import Mock

import pytest

from tests.unit.cli.commands.fake_cluster import FakeCluster, Run, run_command


@pytest.fixture
def cilia(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Callable[..., Run]:
    """The command line, in this process and without a cluster."""
    monkeypatch.delenv("CILIA_CLUSTER", raising=False)
    monkeypatch.setenv("KUBECONFIG", "/nowhere")
    return partial(run_command, capsys, monkeypatch)


@pytest.fixture
def cluster(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    """A cluster without anything in it, which answers nothing."""
    return FakeCluster(capsys, monkeypatch)


@pytest.fixture(autouse=True)
def plain_screen(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have no remarks on what takes long: that goes by the real clock, and machines are busy."""
    monkeypatch.setattr("cilia.cli.commands.output.SLOW_SECONDS", 600.0)


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have every remark on what takes long made at once."""
    timers = Mock(Timer=lambda _, remark, texts: Mock(start=partial(remark, *texts)))
    monkeypatch.setattr("cilia.cli.commands.output.threading", timers)
