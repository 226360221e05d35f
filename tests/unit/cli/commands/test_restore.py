"""Tests ``cilia backup`` and ``restore`` with planted files, interruptions and mounted data
directories.
"""

import os
import subprocess
from pathlib import Path

import pytest

from cilia.cli.commands.cli import main
from cilia.contracts.keys import Keys
from cilia.runtime.files.formats import FORMAT_VERSION
from cilia.store.kvstore import EtcdConfig, Txn, connect_kvstore, put
from cilia.store.kvstore.snapshot import BadSnapshot, save_snapshot
from laboratory.programs.servers import start_etcd


async def save(directory: Path, key: str, name: str = "backup.db", value: bytes = b"value") -> Path:
    """Return a backup of an etcd that has one key."""
    with start_etcd(directory) as server:
        config = EtcdConfig(endpoints=(server.address,))
        async with connect_kvstore(config) as etcd:
            await etcd.txn(Txn((), (put(key, value),)))
        await save_snapshot(config, directory / name)
    return directory / name


@pytest.fixture
async def backup(tmp_path: Path) -> Path:
    return await save(tmp_path, "cilia/v1/test/key")


def restore(backup: Path, data: Path) -> int:
    return main(["restore", str(backup), "--data-dir", str(data)])


async def test_backup_ignores_symlinks_and_files_planted_by_attacker(tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_text("precious")
    (tmp_path / ".backup.db.part").symlink_to(victim)
    await save(tmp_path, "cilia/v1/test/key")
    assert victim.read_text() == "precious"


async def test_backup_of_etcd_without_cilia_data_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(BadSnapshot, match="no Cilia data"):
        await save(tmp_path, "registry/pods/default/web")
    assert [name for name in os.listdir(tmp_path) if "backup" in name] == []


def test_restore_works_when_data_directory_is_mount_point(backup: Path, tmp_path: Path) -> None:
    data = tmp_path / "data"
    data.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", str(data)], check=True)
    try:
        os.chown(data, 65534, 65534)
        assert restore(backup, data) == 0
        assert (data / "member/snap/db").stat().st_uid == 65534
        assert restore(backup, data) == 0
        names = sorted(path.name for path in data.iterdir())
        assert (len(names), names[0]) == (2, "member"), names
        assert names[1].startswith("member.2")
    finally:
        subprocess.run(["umount", str(data)], check=True)


def test_restored_etcd_data_gets_file_owner_of_parent_directory(backup: Path, tmp_path: Path) -> None:
    place = tmp_path / "place"
    place.mkdir()
    os.chown(place, 65534, 65534)
    assert restore(backup, place / "default") == 0
    assert (place / "default/member/snap/db").stat().st_uid == 65534


def test_interrupted_restore_leaves_existing_data_in_place(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = tmp_path / "data"
    assert restore(backup, data) == 0
    rename = Path.rename

    def interrupted(path: Path, target: Path) -> Path:
        if ".new-" in path.name:
            raise KeyboardInterrupt
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", interrupted)
    assert restore(backup, data) == 130
    assert (data / "member/snap/db").exists()
    assert not list(tmp_path.glob("data.*"))


def test_restore_rejects_target_that_is_not_directory(
    backup: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert restore(backup, backup) == 1
    assert "Not a directory; nothing was changed" in capsys.readouterr().err
    here = backup.parent / "here"
    here.mkdir()
    monkeypatch.chdir(here)
    assert restore(backup, Path()) == 0
    assert (here / "member").exists()


@pytest.mark.parametrize(("version", "code"), [(FORMAT_VERSION, 0), (FORMAT_VERSION + 1, 1), (100, 1)])
async def test_restore_refuses_only_etcd_backup_written_by_newer_release(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], version: int, code: int
) -> None:
    key, data = Keys("my-test").format_version("policy"), tmp_path / "data"
    backup = await save(tmp_path, key, value=b"%d" % version)
    assert (restore(backup, data), data.exists()) == (code, not code)
    refusal = f"the backup {backup} (key {key}) has format version {version},"
    assert (refusal in capsys.readouterr().err) == bool(code)
