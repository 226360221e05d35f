"""Lists the CLI's commands, and normalises kubectl-style argument orders.

All of these become ``endpoint list -n shop``, the only order that the parser accepts::

    cilia -n shop endpoint list      cilia get ep -n shop      cilia endpoints -n shop
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from cilia.contracts import kinds


class Noun(NamedTuple):
    """A top-level command. Its module is imported only when the command is used."""

    summary: str
    aliases: tuple[str, ...] = ()
    """Plural and short names, for commands that list objects."""


KINDS: Final = {alias: name for name, kind in kinds.kinds_of("policy").items() for alias in kind.aliases}
"""kubectl's names for the policy kinds. As a command, each means ``policy`` limited to its kind."""
OBJECT_KINDS: Final = {alias: name for name, kind in kinds.KINDS.items() for alias in kind.aliases}
"""Names of all kinds that ``cilia apply`` stores."""
OBJECT_COMMANDS: Final = {
    "get": Noun("list or show objects of any kind"),
    "apply": Noun("create or update objects of any kind from files"),
    "delete": Noun("delete objects by file or by name"),
    "validate": Noun("check files for errors; needs no cluster"),
}
"""Commands for objects of every kind.

Before another command's name, they mean its subcommand: ``get node`` is ``node get``.
"""
NOUNS: Final = {
    **OBJECT_COMMANDS,
    "status": Noun("show the health of the cluster"),
    "events": Noun("show agent events from the nodes"),
    "node": Noun("list, check, drain and delete nodes", ("nodes", "no")),
    "endpoint": Noun("manage endpoints (connected pods)", ("endpoints", "ep", "cep", "pod", "pods", "po")),
    "identity": Noun("list security identities and their labels", ("identities", "id")),
    "ip": Noun("list IP addresses and their owners", ("ips",)),
    "ipam": Noun("inspect pod address pools", ("pool", "pools")),
    "policy": Noun("manage, explain and test network policies", ("policies", "pol", *KINDS)),
    "secret": Noun("manage the secrets of HTTP and TLS rules", ("secrets",)),
    "fqdn": Noun("list the DNS names that pods have looked up", ("fqdns",)),
    "service": Noun("manage load-balanced Services", ("services", "svc")),
    "bgp": Noun("show BGP sessions and advertised routes"),
    "encrypt": Noun("manage WireGuard encryption between nodes"),
    "map": Noun("inspect the BPF maps of a node", ("maps",)),
    "monitor": Noun("show live flows, verdicts and drops"),
    "flows": Noun("list recorded flows, with counts"),
    "at": Noun("show past policies, identities, endpoints and verdicts"),
    "top": Noun("show live flow, drop and byte rates by workload"),
    "trace": Noun("show where the kernel drops a pod's packets"),
    "ui": Noun("open the web UI and service map"),
    "connectivity": Noun("test connectivity between nodes"),
    "sysdump": Noun("collect a diagnostic archive, without secrets"),
    "backup": Noun("save a snapshot of etcd"),
    "restore": Noun("restore etcd from a backup"),
    "recovery": Noun("stop waiting for a source after etcd has lost data"),
    "cleanup": Noun("remove the agent's state from this node"),
    "config": Noun("view and change settings of running components"),
    "demo": Noun("run a guided demo on a local cluster"),
    "cluster": Noun("manage local clusters in network namespaces", ("clusters",)),
    "docker": Noun("run the Docker network driver"),
    "mesh": Noun("manage connections to other clusters"),
    "migrate": Noun("check and clean up a Cilium installation, to replace it"),
    "install": Noun("install Cilia in a Kubernetes cluster"),
    "upgrade": Noun("upgrade Cilia in Kubernetes, or change its Helm values"),
    "uninstall": Noun("remove Cilia from a Kubernetes cluster"),
    "pki": Noun("manage certificates of components, nodes and users"),
    "completion": Noun("print a shell completion script"),
    "version": Noun("show the versions of this command and of the cluster"),
}
MEANINGS: Final = {
    alias: name for name, noun in NOUNS.items() if name not in OBJECT_COMMANDS for alias in (name, *noun.aliases)
}
VERBS_FIRST: Final = {
    **dict.fromkeys((*OBJECT_COMMANDS, "list", "describe", "create", "edit", "label"), ""),
    **dict.fromkeys(("diff", "explain"), "policy"),
    **dict.fromkeys(("drain", "cordon", "uncordon"), "node"),
    "logs": "cluster",
}
"""Subcommands that may come first, as in kubectl -> the command that is implied if none follows."""
SYNONYMS: Final = {"--version": "version", "observe": "monitor", "encryption": "encrypt"}
DRY_RUNS: Final = ("server", "client", "none")
_WITH_VALUE: Final = ("--cluster", "--nats", "--tls", "-n", "--namespace", "-o", "--output", "-l", "--selector")
_WITHOUT_VALUE: Final = ("-A", "--all-namespaces")


class CommandLine(NamedTuple):
    """The arguments in the parser's order, and the object kind that they named, if any."""

    words: list[str]
    kind: str = ""


def arrange(argv: Sequence[str]) -> CommandLine:
    """Reorder the arguments as command, subcommand, options."""
    rest = [
        "--dry-run=server" if word == "--dry-run" and after not in DRY_RUNS else word  # else it consumes a name
        for word, after in pairwise((*argv, ""))
    ]
    if rest[:1] == ["--version"]:
        rest.append("--client")
    rest[:1] = [SYNONYMS.get(word, word) for word in rest[:1]]
    if rest[:1] == ["help"]:
        rest = [*rest[1:], "--help"]
    head, options = list[str](), list[str]()
    while rest and len(head) < (3 if head[:1] == ["at"] else 2):  # 'at' has a time before its subcommand
        if not rest[0].startswith("-"):
            head.append(rest.pop(0))
        elif length := _length_of_option(rest[0]):
            options += rest[:length]
            del rest[:length]
        else:
            break
    head[:1] = [SYNONYMS.get(word, word) for word in head[:1]]  # the command may follow --cluster
    if head and (line := _for_any_kind(*head[:2])):
        return CommandLine([*line.words, *options, *rest], line.kind)
    if head and head[0] in VERBS_FIRST:
        head = _put_noun_first(*head)
    if not head or head[0] not in MEANINGS:
        return CommandLine([*head, *options, *rest])
    noun, verbs = MEANINGS[head[0]], head[1:]
    if (noun, verbs) == ("fqdn", ["cache"]):  # Cilium's spelling
        return arrange([noun, *options, *rest])
    if not verbs and head[0] != noun:
        verbs = ["list"]
    return CommandLine([noun, *verbs, *options, *rest], KINDS.get(head[0], ""))


def _length_of_option(word: str) -> int:
    """Return how many arguments an option occupies if it may appear anywhere; otherwise 0."""
    if word in _WITH_VALUE:
        return 2
    return int(word in _WITHOUT_VALUE or word.partition("=")[0] in _WITH_VALUE or word[:2] in _WITH_VALUE)


def _for_any_kind(verb: str, word: str = "") -> CommandLine | None:
    """Return the first words of one of the OBJECT_COMMANDS; None if another command is meant."""
    noun, _, name = word.partition("/")
    verb = "get" if verb in ("list", "describe") else verb
    if verb == "delete" and noun in KINDS.values() and "/" in name:
        return CommandLine([verb, word])  # a key from -o name; keys of other kinds may follow
    if verb not in OBJECT_COMMANDS or noun.lower() in MEANINGS:
        return None
    if verb == "delete" and noun.lower() in OBJECT_KINDS:
        return CommandLine([*filter(None, (verb, name))], OBJECT_KINDS[noun.lower()])
    return CommandLine([*filter(None, (verb, noun, name) if verb == "get" else (verb, word))])


def _put_noun_first(verb: str, word: str = "") -> list[str]:
    noun, _, name = word.partition("/")
    if noun.lower() not in MEANINGS and VERBS_FIRST[verb]:
        noun, name = VERBS_FIRST[verb], word
    if noun in ("events", "flows", "status") and verb in ("get", "list"):
        verb = ""
    return [*filter(None, (noun.lower(), verb, name))] if noun else []
