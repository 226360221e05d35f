"""The choice of a local cluster's WireGuard."""

import pytest

from cilia.cli.localcluster import encryption


def install(monkeypatch, *, has_kernel, program):
    monkeypatch.setattr(encryption, "kernel_has_wireguard", lambda: has_kernel)
    monkeypatch.setattr(encryption, "search_program", lambda _: program)


@pytest.mark.parametrize(
    ("has_kernel", "program", "expected"),
    [(True, "/go", {}), (True, None, {}), (False, "/go", {"CILIA_WIREGUARD_GO": "/go"})],
)
def test_wireguard_go_is_used_only_if_the_kernel_has_no_wireguard(monkeypatch, has_kernel, program, expected):
    install(monkeypatch, has_kernel=has_kernel, program=program)
    encryption.require_wireguard("local")
    assert encryption.wireguard_environment() == expected


def test_missing_wireguard_error_gives_install_command(monkeypatch):
    install(monkeypatch, has_kernel=False, program=None)
    assert encryption.wireguard_environment() == {}
    with pytest.raises(encryption.CannotEncrypt, match="apt-get install wireguard-go"):
        encryption.require_wireguard("local")
