"""Resolves the policy names given on the command line to stored policies."""

import argparse
from collections.abc import Collection, Mapping

from cilia.cli.commands.grammar import KINDS
from cilia.contracts import kinds
from cilia.contracts.tables import PolicyObject, is_policy_called, policy_name
from cilia.model.policy.stored.recovery import decode_document, lenient_mapping
from cilia.runtime.errors import BadInput, Unknown

NAME_HELP = "[kind/]namespace/name, or a name in the -n namespace"


def find_key(known: Collection[str], name: str, namespace: str | None = None, kind: str = "") -> str:
    """Return the key of the policy that a name refers to. The name may have a kind such as ``cnp``.

    Raises:
        Unknown, BadInput: No policy matches, or several do.
    """
    among = [key for key in known if kind in ("", key.partition("/")[0])]
    wanted = (name,) if "/" in name else (f"{namespace or 'default'}/{name}", f"/{name}")
    found = [key for key in among if any(is_policy_called(key, each) for each in wanted)]
    first, _, rest = name.partition("/")
    if not found and rest and first.lower() in KINDS:
        return find_key(among, rest, namespace, KINDS[first.lower()])
    if not found:
        raise Unknown("policy", wanted[0].removeprefix("default/"), map(policy_name, among))
    if len(found) > 1:
        raise BadInput(name, f"ambiguous name; use one of: {', '.join(sorted(found))}")
    return found[0]


def find_named(arguments: argparse.Namespace, known: Collection[str], name: str) -> str:
    """Return the key of a named policy, using the namespace and kind from the command line."""
    return name if name in known else find_key(known, name, arguments.namespace, arguments.kind)


def select_keys(arguments: argparse.Namespace, known: Mapping[str, PolicyObject]) -> list[str]:
    """Return the keys of the named policies, or else of all in scope, filtered by ``-l``.

    As with kubectl, the namespace does not apply if the command names a cluster-scoped kind.
    """
    namespace = None if arguments.kind and not kinds.KINDS[arguments.kind].is_namespaced else arguments.namespace
    keys = [find_named(arguments, known, name) for name in arguments.names] or [
        key
        for key in sorted(known, key=lambda key: (policy_name(key), key))
        if namespace in (None, known[key].namespace) and arguments.kind in ("", known[key].kind)
    ]
    return [key for key in keys if is_selected(arguments, known[key].document)]


def is_selected(arguments: argparse.Namespace, document: str) -> bool:
    """Whether an object's labels match ``-l``."""
    if not arguments.selector.terms:
        return True
    labels = lenient_mapping(decode_document(document), "metadata", "labels")
    return bool(arguments.selector.selects([f"{key}={value}" for key, value in labels.items()]))
