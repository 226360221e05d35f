"""Checks of runtimes, of other CNI configurations and of systemd-networkd."""

import pytest

from services.agent.base.config import Config
from services.agent.features.cni.settings import CniConfig
from services.agent.programs.preflight.software import check_cni, check_networkd, check_runtime_version


def write(path, text=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.mark.parametrize(
    ("program", "output", "verdict"),
    [
        ("containerd", "containerd github.com/containerd/containerd/v2 v2.1.4 75cb2b7", "ok"),
        ("containerd", "containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1", "ok"),
        ("containerd", "containerd github.com/containerd/containerd 1.4.13~ds1", "warning"),
        ("crio", "crio version 1.31.0", "ok"),
        ("podman", "podman version 4.3.1", "ok"),
        ("podman", "podman version 5.4.2", "warning"),
        ("podman", "", "skipped"),
    ],
)
def test_container_runtime_preflight_result_depends_on_runtime_version(program, output, verdict):
    assert check_runtime_version(program, output).verdict == verdict


@pytest.mark.parametrize(
    ("other", "verdict"),
    [
        ("10-flannel.conflist", "ok"),
        ("00-notes.txt", "ok"),
        ("00-calico.conf", "warning"),
        ("05-cilia.conflist", "problem"),
        ("00-multus.conf", "ok"),
    ],
)
def test_other_cni_config_is_flagged_only_if_it_takes_precedence(tmp_path, other, verdict):
    write(tmp_path / other, '{"name": "other", "plugins": [{"type": "flannel"}]}')
    config = Config(node="n", ipv4="10.0.0.1", cni=CniConfig(configuration=str(tmp_path / "05-cilia.conflist")))
    (finding,) = check_cni(config)
    assert finding.verdict == verdict
    assert verdict == "ok" or other in finding.found


@pytest.mark.parametrize("directory", ["etc", "run", "usr/lib"])
def test_preflight_check_requires_networkd_to_keep_third_party_routes(tmp_path, directory):
    assert [*check_networkd(tmp_path)] == []
    write(tmp_path / "run/systemd/netif/state")
    write(tmp_path / "etc/systemd/networkd.conf", "[Network]\n#ManageForeignRoutes=no\n")
    assert [each.verdict for each in check_networkd(tmp_path)] == ["warning"]
    write(tmp_path / directory / "systemd/networkd.conf.d/cilia.conf", "[Network]\nManageForeignRoutes=no\n")
    assert [each.verdict for each in check_networkd(tmp_path)] == ["ok"]
