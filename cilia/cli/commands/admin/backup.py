"""``cilia backup``: saves a snapshot of etcd, which has all state that cannot be rebuilt."""

import argparse
import asyncio
import os
import shlex
import time
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from cilia.cli.commands.admin.protections import describe_needed_keys, read_state
from cilia.cli.commands.arguments import Parsers, leaf_command
from cilia.cli.commands.kubernetes.choice import cluster_named, cluster_options, is_kubernetes
from cilia.cli.commands.kubernetes.programs import programs_for
from cilia.cli.commands.kubernetes.snapshots import download_snapshot
from cilia.cli.commands.output import hint_if_slow, inform
from cilia.cli.localcluster.discovery import credentials_directory, find_cluster
from cilia.contracts.principals import Role
from cilia.runtime.errors import BadInput, Failure
from cilia.runtime.net.netns import inside
from cilia.store.kvstore import EtcdConfig
from cilia.store.kvstore.snapshot import save_snapshot


class BackupWriteFailed(Failure):
    """The backup file cannot be written."""

    def __init__(self, path: Path, error: OSError) -> None:
        super().__init__(f"failed to save the backup to {path}: {error.strerror}; nothing was written")


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(
        commands,
        "backup",
        back_up,
        "  cilia backup\n  cilia backup --etcd etcd:2379 --file /var/backups/cilia.db\n  cilia --cluster k8s backup\n",
    )
    parser.add_argument("--file", type=Path, help="name of the backup file to create (default: cilia-TIME.db)")
    parser.add_argument(
        "--etcd", metavar="HOST:PORT", help="etcd address (default: the etcd of the local or Kubernetes cluster)"
    )
    parser.add_argument(
        "--directory",
        type=Path,
        help="PKI directory created by 'cilia pki' (default: $CILIA_PKI, or the local cluster's)",
    )


def back_up(arguments: argparse.Namespace) -> None:
    """Save a snapshot of etcd to a new file."""
    path = arguments.file or Path(time.strftime("cilia-%Y%m%dT%H%M%S.db"))
    save = _save_through_kubectl if is_kubernetes(arguments) and not arguments.etcd else _save_directly
    try:
        size = save(arguments, path)
    except OSError as error:
        raise BackupWriteFailed(path, error) from error
    for text in describe_needed_keys(read_state(path)):
        inform(text)
    options = cluster_options(arguments) if is_kubernetes(arguments) else []
    inform(f"{path}: {size:,} bytes; restore it with '{shlex.join(['cilia', *options, 'restore'])}'")


def _save_through_kubectl(arguments: argparse.Namespace, path: Path) -> int:
    if arguments.directory:
        raise BadInput(
            f"--directory {arguments.directory}",
            "not supported on Kubernetes, where the backup uses an etcd certificate stored in the cluster",
        )
    with hint_if_slow("reading a snapshot through kubectl"):
        return download_snapshot(programs_for(cluster_named(arguments)), path)


def _save_directly(arguments: argparse.Namespace, path: Path) -> int:
    known = os.environ.get("CILIA_PKI")
    credentials = arguments.directory or (Path(known) if known else None)
    etcd = arguments.etcd
    place: AbstractContextManager[None] = nullcontext()
    if not etcd and arguments.nats:
        raise BadInput(
            "--etcd",
            "required with --nats or $CILIA_NATS_URLS, because the backup is read directly from etcd, "
            "whose address is not known",
        )
    if not etcd:
        local = find_cluster(arguments.cluster)
        etcd, place = local.etcd, inside(local.hub_path)
        credentials = credentials or (credentials_directory(local.name) if local.credentials else None)
    config = EtcdConfig(endpoints=(etcd,), tls=credentials and credentials / Role.KEEPER, timeout_seconds=30.0)
    with place, hint_if_slow(f"reading a snapshot from {etcd}"):
        return asyncio.run(save_snapshot(config, path))
