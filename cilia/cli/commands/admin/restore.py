"""``cilia restore``: recreates etcd's data directory from a backup, while etcd is stopped.

On Kubernetes the command starts a new etcd from the backup
(:mod:`cilia.cli.commands.kubernetes.snapshots`). Cilia's components can keep running. They detect
the restore, and treat later etcd revisions as unrelated to earlier ones
(:mod:`cilia.store.kvstore.history`).
"""

import argparse
import fcntl
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from cilia.cli.commands.admin.protections import ProtectionState, describe_needed_keys, describe_weakening, read_state
from cilia.cli.commands.arguments import Parsers, add_dry_run, add_seconds, leaf_command
from cilia.cli.commands.kubernetes.choice import cluster_named, is_kubernetes
from cilia.cli.commands.kubernetes.placement import refuse_pinned
from cilia.cli.commands.kubernetes.programs import Deadline, Programs, programs_for
from cilia.cli.commands.kubernetes.snapshots import download_snapshot, restore_snapshot
from cilia.cli.commands.kubernetes.workloads import find_workloads
from cilia.cli.commands.output import hint_if_slow, inform, warn
from cilia.runtime.errors import BadInput, Failure
from cilia.store.kvstore.snapshot import BadSnapshot, check_snapshot, check_snapshot_format, read_checksum

RESTORE_PROGRAMS: Final = ("etcdutl", "etcdctl")
"""Programs that can restore a snapshot, in order of preference. etcdutl comes with etcd 3.5."""
TIMEOUT_SECONDS: Final = 600.0
MEMBER_DIR: Final = "member"
"""The only entry that etcd creates in its data directory."""
DATABASE: Final = Path(MEMBER_DIR, "snap", "db")


class RestoreFailed(Failure):
    """The restore failed, and the data directory is unchanged."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"{reason}; nothing was changed")


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(
        commands,
        "restore",
        restore,
        "  cilia restore cilia.db --data-dir /var/lib/etcd/default\n"
        "  cilia restore cilia.db --data-dir /var/lib/etcd/a --name a "
        "--peers a=http://a:2380,b=http://b:2380\n"
        "  cilia --cluster k8s restore cilia.db\n",
    )
    parser.add_argument("file", type=Path, help="snapshot written by 'cilia backup'")
    parser.add_argument(
        "--data-dir",
        type=Path,
        help="etcd data directory, required except on Kubernetes; the existing data is kept under a new name",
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
    add_dry_run(parser)
    parser.add_argument(
        "--compare-with",
        type=Path,
        metavar="FILE",
        help="take the current state from this newer backup; with --dry-run, etcd can then keep running",
    )
    parser.add_argument("--yes", action="store_true", help="on Kubernetes: do not ask for confirmation")
    add_seconds(parser, "--timeout", None, f"on Kubernetes: total time to wait (default {TIMEOUT_SECONDS:g})")


def restore(arguments: argparse.Namespace) -> None:
    """Restore a data directory on this machine, or a Kubernetes installation."""
    if arguments.compare_with:
        _check_file(arguments.compare_with)
    if arguments.dry_run != "none" and arguments.compare_with:
        _check_file(arguments.file)
        _print_risks(arguments, lambda: read_state(arguments.compare_with))
    elif arguments.data_dir:
        if arguments.timeout is not None:
            reason = "this option is only for Kubernetes, and cannot be combined with --data-dir"
            raise BadInput(f"--timeout {arguments.timeout}", reason)
        _restore_directory(arguments)
    elif is_kubernetes(arguments):
        _restore_installation(arguments)
    else:
        raise BadInput("--data-dir", "this option is required, except with --cluster k8s")


def _check_file(path: Path) -> None:
    try:
        check_snapshot(path)
        check_snapshot_format(path)
    except OSError as error:
        raise BadSnapshot(path, error.strerror or str(error)) from error


def _print_risks(arguments: argparse.Namespace, read_current: Callable[[], ProtectionState]) -> None:
    """Print what the restore needs and may weaken. A failure to compare does not prevent it."""
    try:
        backup = read_state(arguments.file)
        for text in describe_needed_keys(backup):
            inform(text)
        current = read_state(arguments.compare_with) if arguments.compare_with else read_current()
        if not current.values:
            raise Failure("etcd has no nodes, policies or Services")
    except (Failure, OSError) as error:
        warn(
            f"cannot compare the backup with the current state ({error}). The restore undoes any later change to "
            "policies, the enforcement mode, secrets, Services' source ranges and mesh connections"
        )
    else:
        changes = list(describe_weakening(current, backup))
        inform("the restore may weaken these protections:" if changes else "the restore weakens no stored protection")
        for text in changes:
            inform(f"  {text}")
    inform("a restore does not end encryption between nodes, and revoked certificates stay revoked")


def _download_state(programs: Programs) -> ProtectionState:
    with TemporaryDirectory() as directory, hint_if_slow("reading the current state, to compare it with the backup"):
        download_snapshot(programs, path := Path(directory, "current.db"))
        return read_state(path)


def _restore_installation(arguments: argparse.Namespace) -> None:
    for option, value, default in (("--name", arguments.name, "default"), ("--peers", arguments.peers, "")):
        if value != default:
            raise BadInput(f"{option} {value}", "this option needs --data-dir")
    _check_file(arguments.file)
    programs = programs_for(cluster_named(arguments))
    refuse_pinned(find_workloads(programs))
    _print_risks(arguments, lambda: _download_state(programs))
    inform("Changes since the backup will be lost, except changes to Kubernetes objects, which are imported again.")
    if arguments.dry_run != "none":
        return
    if not arguments.yes and (not sys.stdin.isatty() or input("Restore etcd? ") != "yes"):
        raise BadInput("nothing was restored", "answer 'yes', or pass --yes")
    restore_snapshot(programs, arguments.file, Deadline(arguments.timeout or TIMEOUT_SECONDS))
    inform("restored etcd from the backup")


def _restore_directory(arguments: argparse.Namespace) -> None:
    """Replace the data directory, and keep the old data under a new name."""
    data: Path = arguments.data_dir.resolve()  # it may be a symlink to another disk
    peers = arguments.peers or f"{arguments.name}=http://localhost:2380"
    own = dict(peer.partition("=")[::2] for peer in peers.split(",")).get(arguments.name)
    if not own:
        raise RestoreFailed(f"--peers {peers!r} does not include this member, {arguments.name!r} (see --name)")
    program = next(filter(None, map(shutil.which, RESTORE_PROGRAMS)), None)
    if program is None:
        raise RestoreFailed(f"neither {' nor '.join(RESTORE_PROGRAMS)} is installed")
    _check_file(arguments.file)
    _require_stopped(data)
    _print_risks(arguments, lambda: read_state(data / DATABASE))
    if arguments.dry_run != "none":
        return
    mounted = data.is_mount()  # a mount point cannot be renamed, but its contents can
    fresh = (data if mounted else data.parent) / f"{data.name}.new-{os.getpid()}"
    member = (f"--name={arguments.name}", f"--initial-cluster={peers}", f"--initial-advertise-peer-urls={own}")
    # All members get the same new cluster ID, which shows the restore even to stopped components.
    token = f"--initial-cluster-token={read_checksum(arguments.file)}"
    command = (program, "snapshot", "restore", str(arguments.file), f"--data-dir={fresh}", token, *member)
    try:
        with hint_if_slow(f"unpacking {arguments.file}"):
            _run_program(command)
        previous = _replace(data / MEMBER_DIR, fresh / MEMBER_DIR) if mounted else _replace(data, fresh)
    except OSError as error:
        raise RestoreFailed(f"{data}: {error.strerror}") from error
    finally:
        shutil.rmtree(fresh, ignore_errors=True)
    inform(f"restored {data} from the backup{f'; the previous data is in {previous}' if previous else ''}. Start etcd")


def _run_program(command: Sequence[str]) -> None:
    environment = os.environ | {"ETCDCTL_API": "3"}
    done = subprocess.run(
        command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise RestoreFailed(f"{command[0]}: {done.stderr.strip()}")


def _require_stopped(data: Path) -> None:
    """Check that no etcd has the data open. A running etcd would keep using the renamed files.

    Raises:
        RestoreFailed: etcd is running, or the data cannot be opened.
    """
    try:
        with (data / DATABASE).open("rb") as database:
            fcntl.flock(database, fcntl.LOCK_EX | fcntl.LOCK_NB)  # as bbolt does
    except FileNotFoundError:
        return
    except BlockingIOError:
        raise RestoreFailed(f"etcd is running on {data}: stop it first, on every member") from None
    except OSError as error:
        raise RestoreFailed(f"--data-dir {data}: {error.strerror}") from error


def _replace(data: Path, fresh: Path) -> Path | None:
    """Replace the directory ``data`` by ``fresh``, and return the new path of the old directory.

    The new files get the owner of the old directory, or of its parent if there was none.
    """
    owner = (data if data.exists() else data.parent).stat()
    for path in (fresh, *fresh.rglob("*")):
        os.chown(path, owner.st_uid, owner.st_gid)
    if not data.exists():
        fresh.rename(data)
        return None
    previous = data.with_name(f"{data.name}.{time.strftime('%Y%m%dT%H%M%S')}")
    try:
        data.rename(previous)
        fresh.rename(data)
    except BaseException:  # also on Ctrl-C, or etcd would start with no data
        if not data.exists():
            previous.rename(data)
        raise
    return previous
