"""The certificate authorities are replaced under traffic."""

from pathlib import Path

import pytest

from cilia.runtime.pki.authority import key_id, read_certificate
from laboratory.errors import CommandFailed
from laboratory.kubernetes.cluster import KubernetesCluster
from tests.kubernetes.scenarios.installation import Installation
from tests.kubernetes.scenarios.shop import Shop

pytestmark = pytest.mark.timeout(1800)


def read_pki(installation: Installation, name: str) -> str:
    """Return a file that a manager has issued for its own pod."""
    return installation.kubectl("exec", "deployment/cilia-server", "--container=manager", "--", "cat", f"/pki/{name}")


def etcd_accepts(installation: Installation, credentials: Path) -> bool:
    tls = (f"--cacert={credentials}/ca.crt", f"--cert={credentials}/tls.crt", f"--key={credentials}/tls.key")
    endpoint = f"--endpoints=https://{installation.servers().etcd[0]}"
    return not installation.cluster.attempt("etcdctl", endpoint, *tls, "member", "list").returncode


def test_ca_rotation_replaces_all_certificates_and_rejects_old(
    cluster: KubernetesCluster, installation: Installation, shop: Shop, tmp_path: Path
) -> None:
    admin, keeper = installation.unpack_secret("cilia-admin", tmp_path / "admin"), tmp_path
    for name in ("ca.crt", "tls.crt", "tls.key"):
        (keeper / name).write_text(read_pki(installation, f"keeper/{name}"))
    peers_authority = read_pki(installation, "etcd/peers-ca.crt")
    with shop.undisturbed():
        for step in ("prepare", "switch", "retire"):
            assert cluster.cilia("--tls", str(admin), "node", "list")
            assert etcd_accepts(installation, keeper)
            cluster.cilia("pki", "rotate", "--authority", step)
            installation.settle()
            trusted = (installation.unpack_secret("cilia-trust", tmp_path / step) / "ca.crt").read_bytes()
            for old in (admin, keeper):  # Only the servers may be the ones that refuse.
                (old / "ca.crt").write_bytes(trusted)
            assert {node.path("/var/lib/cilia/tls/ca.crt").read_bytes() for node in cluster.nodes} == {trusted}
        shop.check_new_pod("late")
    for node in cluster.nodes:
        assert read_certificate(node.path("/var/lib/cilia/tls/tls.crt").read_bytes()).authority == key_id(trusted)
    with pytest.raises(CommandFailed, match="unavailable"):
        cluster.cilia("--tls", str(admin), "node", "list")
    assert not etcd_accepts(installation, keeper)
    assert peers_authority not in read_pki(installation, "etcd/peers-ca.crt")
