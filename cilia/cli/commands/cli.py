"""Entry point of the ``cilia`` CLI. A failure gives one sentence on stderr and an exit code."""

import argparse
import atexit
import gc
import os
import signal
import sys
from collections.abc import Collection, Mapping, Sequence
from importlib import import_module
from typing import Any, Final, NoReturn

from cilia.cli.commands.grammar import COMMANDS, OBJECT_COMMANDS, SYNONYMS, reorder_arguments
from cilia.cli.commands.parser import Parser
from cilia.cli.commands.screen.terminal import escape_terminal_output

_COMMAND_GROUPS: Final[Mapping[str, Collection[str]]] = {
    "admin": (
        "backup",
        "cleanup",
        "completion",
        "config",
        "install",
        "pki",
        "recovery",
        "restore",
        "uninstall",
        "upgrade",
        "version",
    ),
    "local": ("cluster", "demo"),
    "network": ("bgp", "egress", "fqdn", "identity", "ip", "ipam", "map", "node"),
    "objects": OBJECT_COMMANDS,
    "observe": ("at", "events", "flows", "monitor", "ui"),
}
"""Package -> the commands that are modules in it. Every other command has its own package."""
_MODULES: Final = {name: f"{package}.{name}" for package, names in _COMMAND_GROUPS.items() for name in names}
_EXAMPLES: Final = """\
examples:
  cilia demo --keep
  cilia status
  cilia demo --copy-examples examples
  cilia apply -f examples/shop -f examples/services --wait
  cilia get endpoints -n shop -l app=frontend -o wide
  cilia observe --verdict DROPPED --last 20
  cilia policy explain --from shop/frontend-1 --to shop/db --port 80
  cilia cluster down --name demo

exit codes: 0 success, 1 failure, 2 invalid usage or input, 3 unavailable
"""


def build_parser(nouns: Collection[str] = COMMANDS, *, lists_others: bool = True) -> argparse.ArgumentParser:
    """Return the CLI's parser, with the subcommands and options of only the commands in ``nouns``.

    The other commands are at most listed, because importing their modules would slow the start.
    """
    parser = Parser(
        prog="cilia", description="Networking, security and observability for containers.", epilog=_EXAMPLES
    )
    parser.set_defaults(cluster=None, nats=_default_nats_urls(), tls=None)
    commands = parser.add_subparsers(title="commands", dest="noun", required=True, metavar="COMMAND")
    for name, command in COMMANDS.items():
        if name in nouns:
            import_module(f"cilia.cli.commands.{_MODULES.get(name, name)}").add_parser(commands)
        elif lists_others:
            aliases = [word for word, meaning in SYNONYMS.items() if meaning == name and word.isalpha()]
            commands.add_parser(name, help=command.summary, aliases=aliases)
    return parser


def _exit_on_sigterm(number: int, frame: Any) -> NoReturn:
    """Exit by an exception, so that the running command cleans up as it does after an error."""
    sys.exit(128 + number)


def _default_nats_urls() -> str | None:
    """Return the NATS servers that the environment names, as it does in Cilia's own pods."""
    if path := os.environ.get("CILIA_NATS_SERVERS_FILE"):
        from pathlib import Path

        from cilia.runtime.configuration.servers_file import ServersFile

        return ",".join(ServersFile(Path(path)).servers.nats)
    urls = os.environ.get("CILIA_NATS_URLS")
    if urls and urls.startswith("nats://127.0.0.1:") and (cluster := os.environ.get("CILIA_CLUSTER")):
        from cilia.cli.localcluster.forwarder import is_forwarded

        if is_forwarded(cluster, urls):
            return None  # 'cilia credentials' has set it; commands know more about a local cluster than its bus
    return urls


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command; returns its exit code."""
    atexit.register(gc.freeze)  # skips the final garbage collection, a tenth of a command's time
    escape_terminal_output()
    words, kind = reorder_arguments(sys.argv[1:] if argv is None else argv)
    parser = build_parser(words[:1], lists_others=False) if words and words[0] in COMMANDS else build_parser(words)
    arguments = parser.parse_args(words, argparse.Namespace(kind=kind))
    signal.signal(signal.SIGTERM, _exit_on_sigterm)
    from cilia.cli.commands.exit_codes import run_command  # not needed for --help and usage errors

    return run_command(arguments)


if __name__ == "__main__":
    sys.exit(main())
