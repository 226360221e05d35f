"""A missing or old program is reported with the command that installs it."""

import pytest

from cilia.cli.localcluster import programs


def test_local_cluster_prerequisite_error_lists_all_missing_or_outdated_programs(tmp_path, monkeypatch):
    old = tmp_path / "nats-server"
    old.write_text("#!/bin/sh\necho nats-server: v2.9.10\n")
    old.chmod(0o755)
    monkeypatch.setattr(programs, "search_program", {"nats-server": str(old), "ip": "ip", "nsenter": "nsenter"}.get)
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: {"VERSION_CODENAME": "noble"})
    with pytest.raises(programs.ProgramMissing) as raised:
        programs.check_programs()
    assert f"etcd is not installed; nats-server 2.9.10 ({old}) is older than 2.10" in str(raised.value)
    assert str(raised.value).endswith("apt-get install etcd-server nats-server")


def test_debian_12_is_told_to_fetch_nats_with_the_packages_own_command(monkeypatch):
    monkeypatch.setattr(programs, "search_program", {"ip": "ip", "nsenter": "nsenter"}.get)
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: {"VERSION_CODENAME": "bookworm"})
    monkeypatch.setattr("sys.executable", "/opt/my cilia/bin/python")
    with pytest.raises(programs.ProgramMissing) as raised:
        programs.check_programs()
    assert str(raised.value).splitlines()[-2:] == [
        "  apt-get install etcd-server",
        "  '/opt/my cilia/bin/cilia-fetch-nats' '/opt/my cilia/bin'",
    ]
