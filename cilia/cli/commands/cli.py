"""Entry point of the ``cilia`` CLI. A failure gives one sentence on stderr and an exit code."""

import argparse
import atexit
import gc
import os
import re
import signal
import sys
import textwrap
from collections.abc import Collection, Iterable, Mapping, Sequence
from importlib import import_module
from typing import Any, Final, NoReturn

from cilia.cli.commands.grammar import ALIASES, COMMANDS, KUBECTL_VERBS, OBJECT_COMMANDS, SYNONYMS, reorder_arguments
from cilia.cli.commands.screen.terminal import escape_terminal_output, width_of, wrap_text
from cilia.contracts.names import suggest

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
GLOBAL_OPTIONS: Final = (
    ("--cluster", "NAME", "cluster to use (default: $CILIA_CLUSTER, or the only local cluster)"),
    ("--nats", "URL", "NATS URL of a cluster that is not local (default: $CILIA_NATS_URLS)"),
    ("--tls", "DIRECTORY", "directory with your TLS credentials (default: $CILIA_TLS, or the local cluster's)"),
)
_INVALID_CHOICE: Final = re.compile(r"argument (COMMAND|SUBCOMMAND): invalid choice: '(.*)' \(choose from (.*)\)")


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


# Extends argparse with short errors that suggest corrections, and with compact help text.


class Formatter(argparse.RawDescriptionHelpFormatter):
    """Shows only required arguments in the usage line, and wraps examples as shell commands."""

    def add_usage(self, usage: str | None, actions: Iterable[argparse.Action], groups: Any, prefix: Any = None) -> None:
        """Add the usage line."""
        super().add_usage(usage, [each for each in actions if each.required or not each.option_strings], [], prefix)

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        return wrap_text(textwrap.indent(text, indent), width)


class Parser(argparse.ArgumentParser):
    """Parser for the CLI, a command or a subcommand. Each level accepts the global options."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options, allow_abbrev=False, formatter_class=Formatter)
        self._is_parsing = False
        group = self.add_argument_group("global options")
        for option, value, summary in GLOBAL_OPTIONS:
            group.add_argument(option, metavar=value, default=argparse.SUPPRESS, help=summary)

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Parse arguments. A subcommand allows options between names, and rejects unknown
        arguments.
        """
        if self._is_parsing or self.get_default("run") is None:
            return super().parse_known_args(args, namespace)
        self._is_parsing = True  # parse_known_intermixed_args calls this method twice
        try:
            if {"-h", "--help"} & set(args):
                self.print_help()
                self.exit()
            parsed, unknown = self.parse_known_intermixed_args(args, namespace)
        finally:
            self._is_parsing = False
        if unknown:
            near = suggest(unknown[0].partition("=")[0], self._option_string_actions)
            self.error(
                f"unknown option {unknown[0]}{near}" if unknown[0][:1] == "-" else f"unexpected argument {unknown[0]!r}"
            )
        return parsed, unknown

    def error(self, message: str) -> NoReturn:
        """Print the error and a pointer to ``--help``, and exit with code 2."""
        if wrong := _INVALID_CHOICE.fullmatch(message):
            known = (
                re.findall(r"[\w-]+", wrong[3]) if wrong[1] == "SUBCOMMAND" else [*ALIASES, *KUBECTL_VERBS, *SYNONYMS]
            )
            message = f"unknown command {wrong[2]!r}{suggest(wrong[2], known)}"
        elif message.endswith(("required: COMMAND", "required: SUBCOMMAND")):
            self.exit(2, self.format_help())
        self.exit(2, wrap_text(f"cilia: {message}\nsee '{self.prog} --help'\n", width_of(sys.stderr)))


if __name__ == "__main__":
    sys.exit(main())
