"""``cilia version``, without a cluster and with old, mixed and unreachable clusters."""

import os
import subprocess
import sys

import pytest

from cilia import __version__, find_commit
from cilia.contracts.builds import Build, group_by_build
from cilia.contracts.principals import SERVICES
from cilia.contracts.replicas import ReplicaStatus
from tests.unit.cli.commands.fake_cluster import UNAVAILABLE

NEW = Build("0.2.0", "1234abcd")
OWN = f"cilia {__version__}\ncommit {find_commit() or 'unknown'}\n"


@pytest.fixture
def running(cluster):
    cluster.answers = {f"request.{name}.status": (ReplicaStatus("a", True, build=NEW),) for name in SERVICES}
    return cluster


def test_cilia_version_shows_only_client_version_without_cluster(cilia, monkeypatch, tmp_path):
    monkeypatch.setattr("cilia.cli.localcluster.discovery.STATE_DIRECTORY", tmp_path)
    for word in ("version", "--version"):
        run = cilia(word)
        assert (run.code, run.out, run.err) == (0, OWN, "")
    assert cilia("version", "-o", "json").json["cilia"] == __version__


def test_cilia_version_with_client_flag_opens_no_connection(running):
    assert running.run("version", "--cluster", "shop", "--client").out == OWN
    assert running.sessions == 0


def test_versions_of_5000_agents_are_grouped_without_querying_agents(running):
    agents = group_by_build({f"n{number}": NEW if number else Build() for number in range(5000)})
    running.answers["request.ipam.status"] = (
        ReplicaStatus("a", False),
        ReplicaStatus("b", True, build=NEW, agents=agents),
    )
    run = running.run("version", "--cluster", "shop", "-o", "wide")
    assert ["agent", "unknown", "unknown", "1", "n0"] in run.table
    assert ["agent", "0.2.0", "1234abcd", "4999"] in [row[:4] for row in run.table]
    assert ["ipam", "unknown", "unknown", "1", "a"] in run.table
    assert ["ipam", "0.2.0", "1234abcd", "1", "b"] in run.table
    assert run.err == ""
    assert all(request.subject.startswith("request.") for request in running.requests)


def test_cilia_version_reports_unresponsive_component_and_shows_others(running):
    running.answers["request.ipam.status"] = running.tables["nodes"] = UNAVAILABLE
    run = running.run("version", "--cluster", "shop", "-o", "json")
    assert (run.code, len(run.json["problems"])) == (0, 1)
    assert set(run.json["components"]) == set(SERVICES) - {"ipam"}
    assert "the version of ipam is unknown" in run.err


def test_cilia_version_times_out_when_kubectl_hangs(tmp_path):
    (tmp_path / "kubectl").write_text("#!/bin/sh\nexec sleep 100\n")
    (tmp_path / "kubectl").chmod(0o755)
    command = (sys.executable, "-m", "cilia.cli.commands.cli", "version", "--cluster", "k8s")
    variables = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=True, timeout=60)
    assert done.stdout.startswith(f"cilia {__version__}\n")
    assert "no connection within 5 s" in done.stderr
