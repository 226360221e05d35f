"""The servers file keeps its last valid content, and reaches every user of the addresses."""

import pytest

from cilia.bus import BusConfig
from cilia.cli.commands.cli import _default_nats_urls
from cilia.flows.relay.live import in_background
from cilia.runtime.configuration.servers_file import ServersFile
from cilia.runtime.errors import BadConfig
from cilia.store.replica.config import ReplicaConfig
from laboratory.wait import wait_until
from services.hubble.web.what_if import diff_command


@pytest.fixture
def path(tmp_path):
    path = tmp_path / "servers.json"
    path.write_text('{"epoch": "a", "nats": ["tls://[::1]:4222"], "of_a_later_release": 1}')
    return path


@pytest.mark.parametrize(
    "damaged",
    [
        b"",
        b"[]",
        b'{"epoch":"\xff"}',
        b'{"epoch":""}',
        b'{"epoch":"b","etcd":["x"]}',
        b'{"epoch":"b","nats":["//x:y"]}',
    ],
)
def test_damaged_or_missing_servers_file_keeps_last_content_and_is_logged_once(path, damaged, caplog):
    file = ServersFile(path)
    path.write_bytes(damaged)
    assert file.reload().epoch == file.reload().epoch == "a"
    assert caplog.text.count(f"failed to read {path}") == 1
    path.unlink()
    assert file.reload().nats == ("tls://[::1]:4222",)


async def test_servers_file_follows_the_symlink_swaps_of_kubelet(tmp_path):
    file = ServersFile(tmp_path / "servers.json")
    async with in_background(file.follow()):
        file.path.symlink_to("..data/servers.json")
        for epoch in "ab":
            (tmp_path / epoch).mkdir()
            (tmp_path / epoch / "servers.json").write_text(f'{{"epoch": "{epoch}"}}')
            (tmp_path / "..data_tmp").symlink_to(epoch)
            (tmp_path / "..data_tmp").replace(tmp_path / "..data")
            await wait_until(lambda epoch=epoch: file.servers.epoch == epoch, seconds=10)


def test_component_refuses_a_servers_file_for_only_one_of_its_clients(path):
    with pytest.raises(BadConfig, match=r"same file as nats\.servers_file"):
        ReplicaConfig(nats=BusConfig(servers_file=path))


def test_what_if_command_of_hubble_finds_nats_in_the_servers_file(path, monkeypatch):
    command = diff_command("local", BusConfig(servers_file=path))
    assert "--nats" not in command
    monkeypatch.setenv(*command[1].split("="))
    assert _default_nats_urls() == "tls://[::1]:4222"
