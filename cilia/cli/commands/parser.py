"""Extends argparse with short errors that suggest corrections, and with compact help text."""

import argparse
import re
import sys
import textwrap
from collections.abc import Iterable
from typing import Any, Final, NoReturn

from cilia.cli.commands.grammar import ALIASES, KUBECTL_VERBS, SYNONYMS
from cilia.cli.commands.screen.terminal import width_of, wrap_text
from cilia.contracts.names import suggest

GLOBAL_OPTIONS: Final = (
    ("--cluster", "NAME", "cluster to use (default: $CILIA_CLUSTER, or the only local cluster)"),
    ("--nats", "URL", "NATS URL of a cluster that is not local (default: $CILIA_NATS_URLS)"),
    ("--tls", "DIRECTORY", "directory with your TLS credentials (default: $CILIA_TLS, or the local cluster's)"),
)
_INVALID_CHOICE: Final = re.compile(r"argument (COMMAND|SUBCOMMAND): invalid choice: '(.*)' \(choose from (.*)\)")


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
