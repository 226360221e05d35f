"""``cilia policy edit``: opens a stored policy in an editor, and applies the result.

If that fails, the edits are kept in a file.
"""

import argparse
import asyncio
import os
import shlex
import subprocess
import tempfile
from functools import partial
from pathlib import Path

from cilia.cli.commands.arguments import Parsers, add_allow_unenforced, add_namespace, command
from cilia.cli.commands.output import inform
from cilia.cli.commands.policy.changes import add_change, as_yaml, store
from cilia.cli.commands.policy.files import read_manifests
from cilia.cli.commands.policy.names import NAME_HELP, find_named
from cilia.cli.commands.session import open_session, with_session
from cilia.contracts.tables import POLICIES, PolicyObject
from cilia.model.policy.language.manifests import PolicyManifests
from cilia.model.policy.language.parse import find_oversized
from cilia.runtime.errors import BadInput

EDITORS = ("KUBE_EDITOR", "VISUAL", "EDITOR")


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    summary = "edit a policy in $EDITOR; fails if the policy is changed in the meantime"
    parser = command(subcommands, "edit", edit, summary, "  cilia policy edit shop/web --wait -m 'port 8080, too'\n")
    parser.add_argument("name", metavar="NAME", help=NAME_HELP)
    add_namespace(parser)
    add_allow_unenforced(parser)
    add_change(parser)


def edit(arguments: argparse.Namespace) -> int:
    """Open a policy in the user's editor, and store the result."""
    key, row = asyncio.run(_fetch_policy(arguments))
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", prefix="cilia-edit-", suffix=".yaml", delete=False) as file:
        file.write(as_yaml(row.document))
    try:
        _run_editor(file.name)
        namespace, oversized = row.namespace or "default", find_oversized([row])
        manifests = PolicyManifests(namespace, arguments.allow_unenforced, strict=True, oversized=oversized)
        edited = read_manifests([file.name], manifests)
        if [*edited] != [key]:
            raise BadInput(key, "an edit must not change the kind, namespace or name; nothing was changed")
        change = partial(store, documents=[edited[key].document], cause="edit", based_on={key: row})
        code = with_session(change)(arguments)
    except BaseException:
        inform(f"your edits are saved in {file.name}")
        raise
    Path(file.name).unlink()
    return code


async def _fetch_policy(arguments: argparse.Namespace) -> tuple[str, PolicyObject]:
    async with open_session(arguments) as session:
        known = await session.read(POLICIES)
    key = find_named(arguments, known, arguments.name)
    return key, known[key]


def _run_editor(path: str) -> None:
    editor = next(filter(None, map(os.environ.get, EDITORS)), "vi")
    if code := subprocess.run(f"{editor} {shlex.quote(path)}", shell=True, check=False).returncode:
        raise BadInput(editor, f"the editor exited with code {code}; nothing was changed")
