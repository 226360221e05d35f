"""Lists the CLI's commands, and normalises kubectl-style argument orders.

All of these become ``endpoint list -n shop``, the only order that the parser accepts::

    cilia -n shop endpoint list      cilia get ep -n shop      cilia endpoints -n shop
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple


class Noun(NamedTuple):
    """Noun of the command line; its module is imported only when it is used."""

    summary: str
    aliases: tuple[str, ...] = ()
    """Plural and short names, of those that can be listed."""


KINDS: Final = {
    alias: kind
    for kind, short in (
        ("CiliumNetworkPolicy", "cnp"),
        ("CiliumClusterwideNetworkPolicy", "ccnp"),
        ("NetworkPolicy", "netpol"),
    )
    for alias in (short, kind.lower(), f"{kind.lower()[:-1]}ies")
}
"""Names that kubectl has for kinds of policies; as nouns they mean ``policy``, of that kind."""
NOUNS: Final = {
    "status": Noun("health of the whole cluster"),
    "events": Noun("what has changed on the nodes"),
    "node": Noun("the nodes of the cluster", ("nodes", "no")),
    "endpoint": Noun("the pods that are connected", ("endpoints", "ep", "cep", "pod", "pods", "po")),
    "identity": Noun("security identities: label sets and their numbers", ("identities", "id")),
    "ip": Noun("addresses and their owners", ("ips",)),
    "ipam": Noun("the pools of pods' addresses", ("pool", "pools")),
    "policy": Noun("policies: which traffic is allowed", ("policies", "pol", *KINDS)),
    "service": Noun("services: addresses that balance over backends", ("services", "svc")),
    "map": Noun("BPF maps of a node", ("maps",)),
    "monitor": Noun("flows as they happen: verdicts and drops"),
    "flows": Noun("the distinct flows that were recorded, with counts"),
    "at": Noun("policies, identities, endpoints and verdicts of a past time"),
    "top": Noun("flows, drops and bytes a second by workload, live"),
    "trace": Noun("where in the kernel a pod's packets are dropped"),
    "ui": Noun("the web page of a local cluster, with its service map"),
    "connectivity": Noun("what gets through between the nodes"),
    "sysdump": Noun("write what support needs into an archive, without secrets"),
    "backup": Noun("write a snapshot of etcd"),
    "restore": Noun("make a stopped etcd's data anew from a backup"),
    "cleanup": Noun("remove what the agent left on this node"),
    "config": Noun("settings of running agents and services"),
    "cluster": Noun("clusters on this machine, in network namespaces", ("clusters",)),
    "mesh": Noun("connections with other clusters"),
    "install": Noun("install Cilia in a cluster of Kubernetes"),
    "upgrade": Noun("bring it to this version, or to other values"),
    "uninstall": Noun("remove it from a cluster of Kubernetes"),
    "pki": Noun("certificates of services, nodes and people"),
    "completion": Noun("print the script that completes commands in a shell"),
    "version": Noun("version of the installed package"),
}
MEANINGS: Final = {alias: name for name, noun in NOUNS.items() for alias in (name, *noun.aliases)}
VERBS_FIRST: Final = {
    **dict.fromkeys(("get", "list", "describe", "create", "edit", "label"), ""),
    **dict.fromkeys(("apply", "delete", "diff", "explain", "validate"), "policy"),
    **dict.fromkeys(("drain", "cordon", "uncordon"), "node"),
    "logs": "cluster",
}
"""Verbs that may stand before their noun -> the noun that they mean without one."""
SYNONYMS: Final = {"--version": "version", "observe": "monitor"}
DRY_RUNS: Final = ("server", "client", "none")
_WITH_VALUE: Final = ("--cluster", "--nats", "--tls", "-n", "--namespace", "-o", "--output", "-l", "--selector")
_WITHOUT_VALUE: Final = ("-A", "--all-namespaces")


class CommandLine(NamedTuple):
    """Words in the parser's order, and the kind of policies that the noun named, if it did."""

    words: list[str]
    kind: str = ""


def arrange(argv: Sequence[str]) -> CommandLine:
    """Bring the words of a command line into the order noun, verb, options."""
    rest = [
        "--dry-run=server" if word == "--dry-run" and after not in DRY_RUNS else word  # or it took what follows
        for word, after in pairwise((*argv, ""))
    ]
    rest[:1] = [SYNONYMS.get(word, word) for word in rest[:1]]
    if rest[:1] == ["help"]:
        rest = [*rest[1:], "--help"]
    head, options = list[str](), list[str]()
    while rest and len(head) < (3 if head[:1] == ["at"] else 2):  # its verb follows a time
        if not rest[0].startswith("-"):
            head.append(rest.pop(0))
        elif length := _length_of_option(rest[0]):
            options += rest[:length]
            del rest[:length]
        else:
            break
    head[:1] = [SYNONYMS.get(word, word) for word in head[:1]]  # also behind --cluster
    if head and head[0] in VERBS_FIRST:
        head = _put_noun_first(*head)
    if not head or head[0] not in MEANINGS:
        return CommandLine([*head, *options, *rest])
    noun, verbs = MEANINGS[head[0]], head[1:]
    if not verbs and head[0] != noun:
        verbs = ["list"]
    return CommandLine([noun, *verbs, *options, *rest], KINDS.get(head[0], ""))


def _length_of_option(word: str) -> int:
    """Return the words that an option takes which may stand anywhere; 0 for any other."""
    if word in _WITH_VALUE:
        return 2
    return int(word in _WITHOUT_VALUE or word.partition("=")[0] in _WITH_VALUE or word[:2] in _WITH_VALUE)


def _put_noun_first(verb: str, word: str = "") -> list[str]:
    noun, _, name = word.partition("/")
    if noun.lower() not in MEANINGS and VERBS_FIRST[verb]:
        noun, name = VERBS_FIRST[verb], word
    if noun in ("events", "flows", "status") and verb in ("get", "list"):
        verb = ""
    return [*filter(None, (noun.lower(), verb, name))] if noun else []
