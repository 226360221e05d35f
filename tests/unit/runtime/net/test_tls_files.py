"""The settings for single TLS files turn TLS on, against real NATS and etcd servers."""

import argparse

import pytest
from msgspec import Struct

from cilia.bus import BusConfig, connect_bus
from cilia.cli.commands.session import open_session
from cilia.cli.localcluster.credentials import make_credentials
from cilia.runtime.configuration.config import load
from cilia.runtime.errors import BadConfig, Unavailable
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from laboratory.programs.secured import start_secure_etcd, start_secure_nats
from laboratory.programs.servers import start_etcd, start_nats

NATS = ("CILIA_NATS_CA_FILE", "CILIA_NATS_CERTIFICATE_FILE", "CILIA_NATS_KEY_FILE")
ETCD = ("CILIA_ETCD_CA", "CILIA_ETCD_CERTIFICATE", "CILIA_ETCD_KEY")


class Config(Struct, frozen=True):
    nats: BusConfig = BusConfig()
    etcd: EtcdConfig = EtcdConfig()


@pytest.fixture
def pki(tmp_path):
    return make_credentials(tmp_path / "pki", "test")


def files(variables, directory):
    paths = (str(directory / name) for name in ("ca.crt", "tls.crt", "tls.key"))
    return dict(zip(variables, paths, strict=False))


async def connect(server, environment, seconds=20):
    config = load(Config, ["--nats-urls", server.url, "--nats-connect-seconds", str(seconds)], environment)
    async with connect_bus(config.nats, cluster="test", name="ipam"):
        pass


async def test_nats_client_with_tls_files_connects_to_server_that_starts_with_handshake(tmp_path, pki):
    with start_secure_nats(tmp_path, pki) as server:
        await connect(server, files(NATS, pki.path / "ipam"))


@pytest.mark.parametrize("is_mutual", [True, False])
async def test_nats_client_with_tls_files_connects_to_server_that_sends_info_before_tls(tmp_path, pki, is_mutual):
    own = pki.path / "nats"
    options = ("--tls", f"--tlscert={own}/tls.crt", f"--tlskey={own}/tls.key")
    mutual = ("--tlsverify", f"--tlscacert={own}/ca.crt") if is_mutual else ()
    with start_nats(tmp_path, (*options, *mutual)) as server:
        await connect(server, files(NATS if is_mutual else NATS[:1], pki.path / "ipam"))


async def test_nats_client_with_tls_files_never_falls_back_to_plaintext(tmp_path, pki):
    with start_nats(tmp_path) as server, pytest.raises(Unavailable):
        await connect(server, files(NATS, pki.path / "ipam"), seconds=2)


async def test_cli_uses_nats_tls_files(tmp_path, pki, monkeypatch):
    for name, value in files(NATS, pki.path / "hubble").items():
        monkeypatch.setenv(name, value)
    with start_secure_nats(tmp_path, pki) as server:
        async with open_session(argparse.Namespace(cluster="test", nats=server.url, tls=None)) as session:
            assert session.cluster == "test"


async def test_etcd_client_with_certificate_files_connects_with_mutual_tls(tmp_path, pki):
    with start_secure_etcd(tmp_path, pki) as server:
        config = load(Config, ["--etcd-endpoints", server.address], files(ETCD, pki.path / "ipam"))
        async with connect_kvstore(config.etcd) as etcd:
            assert not (await etcd.range("absent/"))[0]


async def test_etcd_client_with_tls_files_never_falls_back_to_plaintext(tmp_path, pki):
    with start_etcd(tmp_path) as server:
        flags = ["--etcd-endpoints", server.address, "--etcd-timeout-seconds", "1"]
        with pytest.raises(Unavailable):
            async with connect_kvstore(load(Config, flags, files(ETCD[:1], pki.path / "ipam")).etcd) as etcd:
                await etcd.range("absent/")


@pytest.mark.parametrize(
    ("environment", "message"),
    [
        ({NATS[1]: "a", NATS[2]: "b"}, "nats.certificate_file.*also needs nats.ca_file"),
        ({NATS[0]: "a", NATS[1]: "b"}, "also needs nats.key_file"),
        ({NATS[0]: "a", "CILIA_NATS_TLS": "b"}, "nats.ca_file.*cannot be combined with nats.tls"),
        ({ETCD[2]: "a"}, "etcd.key.*also needs etcd.ca and etcd.certificate"),
        ({ETCD[0]: "a", "CILIA_ETCD_TLS": "b"}, "etcd.ca.*cannot be combined with etcd.tls"),
    ],
)
def test_incomplete_or_contradictory_tls_file_settings_are_refused(environment, message):
    with pytest.raises(BadConfig, match=message):
        load(Config, [], environment)
