"""A runner keeps a replica's namespace for the next agent, and ends with its files."""

import shutil

import pytest

from cilia.envoy.runner_files import ReplicaRecord
from cilia.runtime.net.netns import netns_cookie, own_netns_cookie
from laboratory.programs.envoy import envoy_path
from laboratory.wait import block_until
from services.agent.features.gateway_replicas.runners import ReplicaRunner


@pytest.fixture
def runner(tmp_path):
    record = ReplicaRecord("shop/web", str(envoy_path()), "1", arguments=("--no-such-flag",))
    started = ReplicaRunner.start(tmp_path, record, starts_process=True)
    block_until(lambda: started.open_netns() or started.has_netns)
    yield started
    started.remove()
    started._child.wait(30)


def test_next_agent_adopts_the_namespace_of_a_failing_replica_and_stops_it(runner, tmp_path):
    assert (cookie := netns_cookie(runner.netns)) != own_netns_cookie()
    runner.close()
    assert "exited with code 2" in block_until(runner.read_problem)
    (adopted,) = ReplicaRunner.adopt_all(tmp_path)
    assert (netns_cookie(runner.netns), adopted.has_ended()) == (cookie, False)
    adopted.stop()
    block_until(adopted.has_ended)
    adopted.close()


@pytest.mark.parametrize("record", [None, b"", b"\xff{", b"[]"])
def test_runner_exits_if_its_directory_is_removed_or_its_record_is_damaged(runner, tmp_path, record):
    if record is None:
        shutil.rmtree(runner.netns.parent)
    else:
        runner.netns.with_name("replica.json").write_bytes(record)
    assert not list(ReplicaRunner.adopt_all(tmp_path))
    assert runner._child.wait(30) == 0
