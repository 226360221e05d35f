"""A sysdump's encryption status and routing state."""

import asyncio
import json

import pytest

from cilia.cli.commands.sysdump.collection import Collection
from cilia.cli.commands.sysdump.sources import collect_cluster, collect_machine
from tests.unit.cli.commands.fake_cluster import UNAVAILABLE, FakeBus, FakeSession
from tests.unit.cli.commands.test_encrypt import STATUS, STUCK


def test_sysdump_collects_encryption_status_or_its_failure(cluster):
    cluster.answers[STATUS] = [STUCK, UNAVAILABLE]
    current, hung = collections = [Collection(10) for _ in range(2)]
    for collection in collections:
        asyncio.run(collect_cluster(FakeSession(FakeBus(cluster), cluster), collection))
    assert json.loads(current.files["encryption.json"])["stragglers"][0]["name"] == "node2"
    assert "encryption.json" in hung.failures


@pytest.mark.parametrize(("device", "expected"), [("cilia_host", b"-6 route show table all\n"), ("eth0", None)])
def test_sysdump_collects_routes_only_when_run_on_a_node(monkeypatch, tmp_path, device, expected):
    (tmp_path / "ip").write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "ip").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("socket.if_nameindex", lambda: [(2, device)])
    collection = Collection(60)
    asyncio.run(collect_machine("elsewhere", collection))
    assert collection.files.get("machine/routes-ipv6.txt") == expected


def test_a_private_wireguard_key_in_a_log_is_redacted():
    collection = Collection(10)
    collection.put("log.txt", f"private_key={'ab' * 32}\nPrivateKey = {'a/+' * 14}A=")
    assert collection.files["log.txt"] == b"private_key=REDACTED\nPrivateKey = REDACTED"
