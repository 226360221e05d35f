"""``cilia policy watch``: keeps the stored policies in sync with the files in a directory.

It polls file fingerprints, which works on every file system and with the symlinks that Kubernetes
uses to update mounted volumes. Changes are debounced, so that files saved together form one
revision. Each policy is stored with the watcher's ``--owner`` name and its file name, so a
restarted watcher recognises the policies that it manages.
"""

import argparse
import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import msgspec
from nats.aio.msg import Msg

from cilia.cli.commands.arguments import Parsers, add_allow_unenforced, add_namespace, add_output, add_seconds, command
from cilia.cli.commands.output import inform, warn
from cilia.cli.commands.policy.files import SUFFIXES, join_documents, read_file
from cilia.cli.commands.policy.reduced_files import DirectoryReduction, is_too_large
from cilia.cli.commands.policy.split_sync import SplitSync
from cilia.cli.commands.session import with_session
from cilia.client.problems import describe_problem
from cilia.client.session import Session
from cilia.contracts import policies
from cilia.contracts.distribution import Beacon
from cilia.contracts.messages import Message, ProblemCode
from cilia.contracts.names import display_key
from cilia.contracts.policies import ApplyPolicies, ChangeAction, PoliciesChanged, PolicyFile, SyncPolicies
from cilia.contracts.tables import POLICIES
from cilia.manifests.errors import BadPolicy
from cilia.model.policy.language.parse import parse_policies
from cilia.runtime.errors import BadInput, Refused, Unavailable

POLL_SECONDS: Final = 0.2
RESYNC_SECONDS: Final = 60.0
"""Interval of a full sync, which undoes other users' changes to the directory's policies."""

Fingerprints = Mapping[str, tuple[int, int, int]]
"""File name -> modification time in ns, size in bytes, and inode."""


class Synced(Message, frozen=True):
    """Outcome of one sync of a directory."""

    changed: PoliciesChanged | None
    """The changed policies; None if the sync failed for the reason in ``broken``."""
    broken: dict[str, str]
    """File name -> its error. It also says what is stored for the file, unless its policies stay
    unchanged. The empty name means all files.
    """


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    watch = command(
        subcommands,
        "watch",
        with_session(watch_directory),
        "keep policies in sync with the files in a directory",
        "  cilia policy watch /etc/cilia/policies\n  cilia policy watch policies/ --once\n",
    )
    watch.add_argument(
        "directory", type=Path, help="directory of .yaml, .yml and .json files; subdirectories are ignored"
    )
    watch.add_argument(
        "--owner",
        default="",
        help="owner name that marks the policies as managed by this watcher (default: the directory)",
    )
    add_namespace(watch)
    add_seconds(
        watch, "--debounce", 0.5, "apply a change once the files are stable for this long (default %(default)s)"
    )
    watch.add_argument(
        "--adopt",
        action="store_true",
        help="take over existing policies of the same name that no other watcher or source manages",
    )
    add_allow_unenforced(watch)
    watch.add_argument("--once", action="store_true", help="sync once and exit; exit code 1 if a file is invalid")
    add_output(watch, Synced)


async def watch_directory(arguments: argparse.Namespace, session: Session) -> int:
    """Sync the directory once, or continuously until interrupted."""
    directory = arguments.directory.absolute()
    if not directory.is_dir():
        raise BadInput(str(directory), "not a directory")
    watcher = Watcher(session, directory, arguments)
    if arguments.once:
        return 1 if (await watcher.sync()).broken else 0
    loop = asyncio.get_running_loop()
    applied: Fingerprints | None = None
    synced = loop.time()
    epoch = 1

    async def note_epoch(message: Msg) -> None:
        """Sync again after etcd has lost data, because the nodes wait for that."""
        nonlocal epoch
        epoch = msgspec.msgpack.decode(message.data, type=Beacon).epoch

    await session.bus.subscribe(session.bus.subjects.beacon(POLICIES), note_epoch)
    synced_epoch = 1
    inform(f"watching {directory}; press Ctrl-C to stop")
    while True:
        now = read_fingerprints(directory)
        if now is not None and (now != applied or epoch != synced_epoch or loop.time() - synced > RESYNC_SECONDS):
            synced_epoch = epoch
            applied = await wait_unchanged(directory, arguments.debounce)
            try:
                if applied is not None:
                    await watcher.sync()
            except Unavailable as error:
                inform(f"failed to sync the policies, will retry: {error}")
                applied = None
            synced = loop.time()
        await asyncio.sleep(POLL_SECONDS)


def read_fingerprints(directory: Path) -> Fingerprints | None:
    """Return the fingerprints of a directory's files.

    Return None if the directory is missing, so that this does not delete its policies.
    """
    try:
        found = [path for path in directory.iterdir() if path.suffix in SUFFIXES and not path.name.startswith(".")]
        return {path.name: _read_fingerprint(path) for path in found}
    except FileNotFoundError:
        return None


def _read_fingerprint(path: Path) -> tuple[int, int, int]:
    found = path.stat() if path.exists() else path.lstat()  # a dangling link is one broken file
    return found.st_mtime_ns, found.st_size, found.st_ino


async def wait_unchanged(directory: Path, seconds: float) -> Fingerprints | None:
    """Wait until the files have not changed for ``seconds``, and return their fingerprints."""
    before = read_fingerprints(directory)
    while True:
        await asyncio.sleep(seconds)
        now = read_fingerprints(directory)
        if now == before:
            return now
        before = now


@dataclass
class Watcher:
    """Syncs the policies with the files of a directory, and reports the outcome."""

    session: Session
    directory: Path
    arguments: argparse.Namespace
    reported: dict[str, str] = field(default_factory=dict)
    """Errors of the last sync, which are not reported again."""
    reduced: set[str] = field(default_factory=set)
    """The broken files of which the last sync has stored what can be enforced."""

    async def sync(self) -> Synced:
        """Read the files and sync once.

        Raises:
            Unavailable: The policy component does not respond; nothing was changed.
        """
        files, broken = self._read_files()
        self.reduced = set()
        try:
            synced = Synced(await self._send_sync(self._request(files, broken)), broken)
        except Refused as first:
            broken |= await self._find_broken(files)
            try:
                synced = await self._sync_reduced(files, broken, describe_problem(first.problem))
            except Refused as refused:
                synced = Synced(None, {**broken, "": str(refused)})
        self._print_outcome(synced)
        return synced

    async def _sync_reduced(self, files: tuple[PolicyFile, ...], broken: dict[str, str], cause: str) -> Synced:
        """Sync the accepted files, and what can be enforced of the others."""
        given = self.arguments
        owners = (given.owner or str(self.directory), *([""] if given.adopt else []))
        found = await DirectoryReduction(self.session, given.namespace, owners).reduce(files, broken)
        broken = {name: cause for name, each in found.items() if each.notes} | broken
        usable = {name: each for name, each in found.items() if each.documents}
        sent = [file for file in files if file.name not in broken and file.name not in usable]
        sent += (PolicyFile(name, join_documents(each.documents)) for name, each in usable.items())
        keep = sorted((broken.keys() - usable.keys()).union(*(each.keep for each in found.values())))
        changed, errors = await self._send_or_split(self._request(tuple(sent), keep, is_checked=bool(usable)))
        self.reduced = usable.keys() & broken.keys()
        for name in self.reduced:
            broken[name] = "; ".join((broken[name], *(usable[name].notes or ["the policies are stored anyway"])))
        self.reduced |= errors.keys()
        return Synced(changed, errors | broken)

    async def _send_or_split(self, request: SyncPolicies) -> tuple[PoliciesChanged, dict[str, str]]:
        """Sync in one revision, or else in several. Also return the errors of single files."""
        try:
            return await self._send_sync(request), {}
        except Refused as refused:
            if not is_too_large(refused) and refused.problem.code is not ProblemCode.EXHAUSTED:
                raise
        split = SplitSync(self.session, request, self._send_sync)
        changed = await split.run()
        if changed.changes:
            inform("the directory does not fit into one request, so it was stored in parts")
        return changed, split.errors

    def _read_files(self) -> tuple[tuple[PolicyFile, ...], dict[str, str]]:
        files, broken = [], {}
        for name in sorted(read_fingerprints(self.directory) or ()):
            try:
                files.append(PolicyFile(name, read_file(str(self.directory / name))))
            except BadInput as error:
                broken[name] = str(error)
        return tuple(files), broken

    def _request(self, files: tuple[PolicyFile, ...], keep: Iterable[str], *, is_checked: bool = False) -> SyncPolicies:
        given = self.arguments
        return SyncPolicies(
            given.owner or str(self.directory),
            files,
            tuple(keep),
            adopt=given.adopt,
            cause=f"watch {given.owner or self.directory}",
            namespace=given.namespace,
            author=self.session.person,
            is_watching=not given.once,
            allow_unenforced=given.allow_unenforced or is_checked,
            allow_overflow=is_checked,
        )

    async def _send_sync(self, request: SyncPolicies) -> PoliciesChanged:
        try:
            return await self.session.change(policies.POLICY_SYNC, request)
        except Refused as refused:
            if refused.problem.code in (ProblemCode.UNAVAILABLE, ProblemCode.BUSY) and not self.arguments.once:
                raise Unavailable("policy", refused.problem.message) from refused
            raise

    async def _find_broken(self, files: tuple[PolicyFile, ...]) -> dict[str, str]:
        """Check each file with its own dry run, and return the refused files with their errors."""
        given, broken = self.arguments, {}
        for file in files:
            request = ApplyPolicies(
                file.text,
                file.name,
                given.namespace,
                self.session.person,
                dry_run=True,
                allow_unenforced=given.allow_unenforced,
            )
            try:
                await self.session.call(policies.POLICY_APPLY, request)
            except Refused as refused:
                if error := self._parse_error(file) if is_too_large(refused) else describe_problem(refused.problem):
                    broken[file.name] = error
        return broken

    def _parse_error(self, file: PolicyFile) -> str:
        """Check a file that is too large for a dry run."""
        given = self.arguments
        try:
            found = parse_policies(
                file.text, source=file.name, namespace=given.namespace, allow_unenforced=given.allow_unenforced
            )
        except BadPolicy as error:
            return str(error)
        return "" if found else f"{file.name} contains no policy"

    def _print_outcome(self, synced: Synced) -> None:
        changes = (
            [each for each in synced.changed.changes if each.action is not ChangeAction.UNCHANGED]
            if synced.changed
            else []
        )
        if self.arguments.output.is_data:
            if changes or synced.broken != self.reported:
                self.arguments.output.item(synced)
        else:
            for change in changes:
                print(f"{change.action:10}{display_key(change.key)}", flush=True)
                for text in change.warnings:
                    warn(f"{display_key(change.key)}: {text}")
            if changes and synced.changed is not None:
                inform(f"revision {synced.changed.revision}")
            for name, reason in synced.broken.items():
                if self.reported.get(name) != reason:
                    effect = "" if name in self.reduced else "; this file's policies are left unchanged"
                    inform(f"{'' if name in reason else name + ': '}{reason}{effect}")
        self.reported = dict(synced.broken)
