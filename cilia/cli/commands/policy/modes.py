"""``cilia policy mode`` and ``audit``: show and set the enforcement mode and audit mode."""

import argparse
import json
from dataclasses import replace

from msgspec import Struct

from cilia.cli.commands.arguments import Parsers, add_names, add_namespace, command
from cilia.cli.commands.policy.changes import ChangeReport, add_change, store
from cilia.cli.commands.policy.names import NAME_HELP, find_named
from cilia.cli.commands.session import with_session
from cilia.client.session import Session
from cilia.contracts.tables import POLICIES, PolicyObject
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.language.enforcement import AUDIT, KEY, Enforcement
from cilia.model.policy.stored.recovery import decode_document, lenient_mapping, load_policy
from cilia.runtime.errors import BadInput


class EnforcementView(Struct, frozen=True):
    """The cluster's enforcement mode, and whether audit mode is on."""

    mode: Mode
    audit: bool


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommands."""
    mode = command(
        subcommands,
        "mode",
        with_session(show_or_set_mode),
        "show or set the enforcement mode, which decides whether pods deny traffic by default",
        "  cilia policy mode\n  cilia policy mode always --wait\n",
    )
    mode.add_argument(
        "mode",
        nargs="?",
        choices=[each.value for each in Mode],
        help="'default': default deny applies only to pods that a policy selects; 'always': "
        "it applies to all pods; 'never': no policy has any effect",
    )
    audit = command(
        subcommands,
        "audit",
        with_session(set_audit),
        "set audit mode for the cluster or for some policies: report denials without dropping packets",
        "  cilia policy audit on --wait\n  cilia policy audit on shop/web shop/db\n  cilia policy audit off shop/web\n",
    )
    audit.add_argument("state", choices=("on", "off"), help="turn audit mode on or off")
    add_names(audit, f"policy to change: {NAME_HELP} (default: the whole cluster)")
    add_namespace(audit)
    add_change(mode, ChangeReport | EnforcementView)
    add_change(audit)
    for parser in (mode, audit):
        parser.set_defaults(allow_unenforced=True, namespace=None)


async def show_or_set_mode(arguments: argparse.Namespace, session: Session) -> int:
    """Print the mode, or change it."""
    known = await session.read(POLICIES)
    now = enforcement_in(known)
    if arguments.mode:
        document, cause = replace(now, mode=Mode(arguments.mode)).document, f"mode {arguments.mode}"
        return await store(arguments, session, documents=[document], cause=cause, based_on={KEY: known.get(KEY)})
    if arguments.output.is_data:
        arguments.output.data(EnforcementView(now.mode, now.audit))
    else:
        print(f"mode {now.mode.value}, audit {'on' if now.audit else 'off'}")
    return 0


async def set_audit(arguments: argparse.Namespace, session: Session) -> int:
    """Turn audit mode on or off for the cluster, or for the named policies."""
    if not arguments.names and (arguments.namespace or arguments.kind):
        raise BadInput("policy audit", "specify policy names; without a name, the command applies to the whole cluster")
    known, audit = await session.read(POLICIES), arguments.state == "on"
    keys = [find_named(arguments, known, name) for name in arguments.names]
    documents = {key: with_audit(known[key].document, audit=audit) for key in keys}
    documents = documents or {KEY: replace(enforcement_in(known), audit=audit).document}
    based_on, cause = {key: known.get(key) for key in documents}, f"audit {arguments.state}"
    return await store(arguments, session, documents=documents.values(), cause=cause, based_on=based_on)


def enforcement_in(known: dict[str, PolicyObject]) -> Enforcement:
    """Return the cluster's enforcement settings, or the defaults if none are stored."""
    row = known.get(KEY)
    return (load_policy(row).enforcement if row is not None else None) or Enforcement()


def with_audit(document: str, *, audit: bool) -> str:
    """Return a policy's document with its audit annotation set."""
    body = lenient_mapping(decode_document(document))
    annotations = lenient_mapping(body, "metadata", "annotations") | {AUDIT: "true" if audit else "false"}
    return json.dumps(body | {"metadata": lenient_mapping(body, "metadata") | {"annotations": annotations}})
