"""``cilia restore``: recreates etcd's data directory from a backup, while etcd is stopped.

The components can keep running. They detect the restore and start a new revision history
(:mod:`cilia.kvstore.history`).
"""

import argparse
import fcntl
import os
import shutil
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cilia.commands.arguments import Nouns, sole_command
from cilia.commands.output import note, note_if_slow
from cilia.errors import Failure
from cilia.kvstore.snapshot import BadSnapshot, check_snapshot, check_snapshot_format

PROGRAMS: Final = ("etcdutl", "etcdctl")
"""Programs that can do it, the one of etcd 3.5 and later first."""
MEMBER: Final = "member"
"""All that etcd has in its data directory."""


class NoRestore(Failure):
    """Error of a restore that can't be; the data directory is as it was."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"{reason}; nothing was changed")


def add_parser(nouns: Nouns) -> None:
    """Add the noun."""
    parser = sole_command(
        nouns,
        "restore",
        restore,
        "  cilia restore cilia.db --data-dir /var/lib/etcd/default\n"
        "  cilia restore cilia.db --data-dir /var/lib/etcd/a --name a "
        "--peers a=http://a:2380,b=http://b:2380\n",
    )
    parser.add_argument("file", type=Path, help="snapshot written by 'cilia backup'")
    parser.add_argument(
        "--data-dir", type=Path, required=True, help="etcd data directory; the existing data is kept under a new name"
    )
    parser.add_argument(
        "--name", default="default", help="name of this etcd member, as in etcd's --name (default %(default)s)"
    )
    parser.add_argument(
        "--peers",
        default="",
        help=(
            "all members as NAME=URL,..., as in etcd's --initial-cluster (default: "
            "this member at http://localhost:2380)"
        ),
    )


def restore(arguments: argparse.Namespace) -> None:
    """Replace the data directory; the former one is kept beside it."""
    data: Path = arguments.data_dir.resolve()  # another disk, perhaps
    peers = arguments.peers or f"{arguments.name}=http://localhost:2380"
    own = dict(peer.partition("=")[::2] for peer in peers.split(",")).get(arguments.name)
    if not own:
        raise NoRestore(f"--peers {peers!r} does not include this member, {arguments.name!r} (see --name)")
    program = next(filter(None, map(shutil.which, PROGRAMS)), None)
    if program is None:
        raise NoRestore(f"neither {' nor '.join(PROGRAMS)} is installed")
    try:
        check_snapshot(arguments.file)
        check_snapshot_format(arguments.file)
    except OSError as error:
        raise BadSnapshot(arguments.file, error.strerror or str(error)) from error
    _require_stopped(data)
    mounted = data.is_mount()  # and so can't be renamed; what is in it can
    fresh = (data if mounted else data.parent) / f"{data.name}.new-{os.getpid()}"
    member = (f"--name={arguments.name}", f"--initial-cluster={peers}", f"--initial-advertise-peer-urls={own}")
    command = (program, "snapshot", "restore", str(arguments.file), f"--data-dir={fresh}", *member)
    try:
        with note_if_slow(f"unpacking {arguments.file}"):
            _run(command)
        former = _replace(data / MEMBER, fresh / MEMBER) if mounted else _replace(data, fresh)
    except OSError as error:
        raise NoRestore(f"{data}: {error.strerror}") from error
    finally:
        shutil.rmtree(fresh, ignore_errors=True)
    note(f"restored {data} from the backup{f'; the previous data is in {former}' if former else ''}. Start etcd")


def _run(command: Sequence[str]) -> None:
    environment = os.environ | {"ETCDCTL_API": "3"}
    done = subprocess.run(
        command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise NoRestore(f"{command[0]}: {done.stderr.strip()}")


def _require_stopped(data: Path) -> None:
    """Make sure that no etcd has the data open: it would go on with it, under another name.

    Raises:
        NoRestore: One has.
    """
    try:
        with (data / MEMBER / "snap" / "db").open("rb") as database:
            fcntl.flock(database, fcntl.LOCK_EX | fcntl.LOCK_NB)  # as bbolt does
    except FileNotFoundError:
        return
    except BlockingIOError:
        raise NoRestore(f"etcd is running on {data}: stop it first, on every member") from None
    except OSError as error:
        raise NoRestore(f"--data-dir {data}: {error.strerror}") from error


def _replace(data: Path, fresh: Path) -> Path | None:
    """Put a directory in the place of another, of the same owner, or else of the owner of
    what is around; return where that is now.
    """
    owner = (data if data.exists() else data.parent).stat()
    for path in (fresh, *fresh.rglob("*")):
        os.chown(path, owner.st_uid, owner.st_gid)
    if not data.exists():
        fresh.rename(data)
        return None
    former = data.with_name(f"{data.name}.{time.strftime('%Y%m%dT%H%M%S')}")
    try:
        data.rename(former)
        fresh.rename(data)
    except BaseException:  # an interruption, too: etcd would begin with nothing
        if not data.exists():
            former.rename(data)
        raise
    return former
