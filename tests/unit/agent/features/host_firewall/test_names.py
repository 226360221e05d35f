"""Tests which DNS names are guarded."""

import socket
from pathlib import Path

import pytest

from services.agent.features.host_firewall.guards import Surroundings, guarded_names
from services.agent.features.host_firewall.surroundings import read_search_domains


def test_relative_names_are_guarded_with_each_search_domain(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "node1.own")
    (tmp_path / "a").write_bytes(b"#search no\nsearch\nsearch One. . a..b x\xff\ndomain\ttwo\r\n")
    domains = read_search_domains([tmp_path / "missing", tmp_path / "a"])
    around = Surroundings(addresses={"Bus": (), "api.test.": ()}, search_domains=domains)
    assert guarded_names(around) == {b"bus", b"bus.one", b"bus.two", b"bus.own", b"api.test"}
