"""Lists the CLI's commands, and normalises kubectl-style argument orders.

All of these become ``endpoint list -n shop``, the only order that the parser accepts::

    cilia -n shop endpoint list      cilia get ep -n shop      cilia endpoints -n shop
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from cilia.contracts import kinds


class Command(NamedTuple):
    """A top-level command. Its module is imported only when the command is used."""

    summary: str
    aliases: tuple[str, ...] = ()
    """Plural and short names, for commands that list objects."""


KINDS: Final = {alias: name for name, kind in kinds.kinds_of("policy").items() for alias in kind.aliases}
"""kubectl's names for the policy kinds. As a command, each means ``policy`` limited to its kind."""
OBJECT_KINDS: Final = {alias: name for name, kind in kinds.KINDS.items() for alias in kind.aliases}
"""Names of all kinds that ``cilia apply`` stores."""
OBJECT_COMMANDS: Final = {
    "get": Command("list or show objects of any kind"),
    "apply": Command("create or update objects of any kind from files"),
    "delete": Command("delete objects by file or by name"),
    "validate": Command("check files for errors; needs no cluster"),
}
"""Commands for objects of every kind.

Before another command's name, they mean its subcommand: ``get node`` is ``node get``.
"""
COMMANDS: Final = {
    **OBJECT_COMMANDS,
    "status": Command("show the health of the cluster"),
    "events": Command("show agent events from the nodes"),
    "node": Command("list, check, drain and delete nodes", ("nodes", "no")),
    "endpoint": Command("manage endpoints (connected pods)", ("endpoints", "ep", "cep", "pod", "pods", "po")),
    "identity": Command("list security identities and their labels", ("identities", "id")),
    "ip": Command("list IP addresses and their owners", ("ips",)),
    "ipam": Command("inspect pod address pools", ("pool", "pools")),
    "policy": Command("manage, explain and test network policies", ("policies", "pol", *KINDS)),
    "secret": Command("manage the secrets of HTTP and TLS rules", ("secrets",)),
    "fqdn": Command("list the DNS names that pods have looked up", ("fqdns",)),
    "service": Command("manage load-balanced Services", ("services", "svc")),
    "gateway": Command("show gateways, and explain how they route a URL", ("gateways",)),
    "bgp": Command("show BGP sessions and advertised routes"),
    "egress": Command("show egress gateways, their addresses and their health"),
    "encrypt": Command("manage WireGuard encryption between nodes"),
    "map": Command("inspect the BPF maps of a node", ("maps",)),
    "monitor": Command("show live flows, verdicts and drops"),
    "flows": Command("list recorded flows, with counts"),
    "at": Command("show past policies, identities, endpoints and verdicts"),
    "top": Command("show live flow, drop and byte rates by workload"),
    "trace": Command("show where the kernel drops a pod's packets"),
    "ui": Command("open the web UI and service map"),
    "connectivity": Command("test connectivity between nodes"),
    "sysdump": Command("collect a diagnostic archive, without secrets"),
    "backup": Command("save a snapshot of etcd"),
    "restore": Command("restore etcd from a backup"),
    "recovery": Command("stop waiting for a source after etcd has lost data"),
    "cleanup": Command("remove the agent's state from this node"),
    "config": Command("view and change settings of running components"),
    "demo": Command("run a guided demo on a local cluster"),
    "cluster": Command("manage local clusters in network namespaces", ("clusters",)),
    "docker": Command("run the Docker network driver, and list its ports"),
    "mesh": Command("manage connections to other clusters"),
    "migrate": Command("check a Cilium installation, and replace it node by node"),
    "install": Command("install Cilia in a Kubernetes cluster"),
    "upgrade": Command("upgrade Cilia in Kubernetes, or change its Helm values"),
    "uninstall": Command("remove Cilia from a Kubernetes cluster"),
    "pki": Command("manage certificates of components, nodes and users"),
    "credentials": Command("give a client of the bus its URL and certificate"),
    "completion": Command("print a shell completion script"),
    "version": Command("show the versions of this command and of the cluster"),
}
ALIASES: Final = {
    alias: name for name, noun in COMMANDS.items() if name not in OBJECT_COMMANDS for alias in (name, *noun.aliases)
}
KUBECTL_VERBS: Final = {
    **dict.fromkeys((*OBJECT_COMMANDS, "list", "describe", "create", "edit", "label"), ""),
    **dict.fromkeys(("diff", "explain"), "policy"),
    **dict.fromkeys(("drain", "cordon", "uncordon"), "node"),
    "logs": "cluster",
}
"""Subcommands that may come first, as in kubectl -> the command that is implied if none follows."""
SYNONYMS: Final = {"--version": "version", "observe": "monitor", "encryption": "encrypt"}
DRY_RUNS: Final = ("server", "client", "none")
_VALUE_OPTIONS: Final = ("--cluster", "--nats", "--tls", "-n", "--namespace", "-o", "--output", "-l", "--selector")
_FLAG_OPTIONS: Final = ("-A", "--all-namespaces")


class CommandLine(NamedTuple):
    """The arguments in the parser's order, and the object kind that they named, if any."""

    words: list[str]
    kind: str = ""


def reorder_arguments(argv: Sequence[str]) -> CommandLine:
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
    if head and (line := _object_command(*head[:2])):
        return CommandLine([*line.words, *options, *rest], line.kind)
    if head == ["migrate"] and not rest:
        head.append("status")
    if head and head[0] in KUBECTL_VERBS:
        head = _put_command_first(*head)
    if not head or head[0] not in ALIASES:
        return CommandLine([*head, *options, *rest])
    command, subcommands = ALIASES[head[0]], head[1:]
    if (command, subcommands) == ("fqdn", ["cache"]):  # Cilium's spelling
        return reorder_arguments([command, *options, *rest])
    if not subcommands and head[0] != command:
        subcommands = ["list"]
    return CommandLine([command, *subcommands, *options, *rest], KINDS.get(head[0], ""))


def _length_of_option(word: str) -> int:
    """Return how many arguments an option occupies if it may appear anywhere; otherwise 0."""
    if word in _VALUE_OPTIONS:
        return 2
    return int(word in _FLAG_OPTIONS or word.partition("=")[0] in _VALUE_OPTIONS or word[:2] in _VALUE_OPTIONS)


def _object_command(subcommand: str, word: str = "") -> CommandLine | None:
    """Return the first words of one of the OBJECT_COMMANDS; None if another command is meant."""
    command, _, name = word.partition("/")
    subcommand = "get" if subcommand in ("list", "describe") else subcommand
    if subcommand == "delete" and command in KINDS.values() and "/" in name:
        return CommandLine([subcommand, word])  # a key from -o name; keys of other kinds may follow
    # 'cilia gateway' shows what runs, and leaves the objects of the kind Gateway to these commands.
    if subcommand not in OBJECT_COMMANDS or ALIASES.get(command.lower()) not in (None, "gateway"):
        return None
    if subcommand == "delete" and command.lower() in OBJECT_KINDS:
        return CommandLine([*filter(None, (subcommand, name))], OBJECT_KINDS[command.lower()])
    return CommandLine([*filter(None, (subcommand, command, name) if subcommand == "get" else (subcommand, word))])


def _put_command_first(subcommand: str, word: str = "") -> list[str]:
    command, _, name = word.partition("/")
    # In 'cilia explain gateway db 80', 'gateway' is a pod.
    if ALIASES.get(command.lower()) in (None, "gateway", "egress") and KUBECTL_VERBS[subcommand]:
        command, name = KUBECTL_VERBS[subcommand], word
    if command in ("events", "flows", "status") and subcommand in ("get", "list"):
        subcommand = ""
    return [*filter(None, (command.lower(), subcommand, name))] if command else []
