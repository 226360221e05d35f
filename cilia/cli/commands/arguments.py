"""Command-line arguments and value parsers that several commands share."""

import argparse
import math
import re
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from cilia.cli.commands.grammar import COMMANDS, DRY_RUNS, OBJECT_COMMANDS
from cilia.cli.commands.output import Output
from cilia.client.values import parse_namespace, parse_selector
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.names import suggest
from cilia.contracts.times import parse_rfc3339

Parsers = Any
"""argparse's collection of subcommands, whose type has no public name."""

Handler = Callable[[argparse.Namespace], int | None]

UNIT_SECONDS: Final = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86_400}
"""Units of an age, in seconds."""
_AGE_RE: Final = re.compile(r"([0-9]{1,9}(?:\.[0-9]+)?)(ms|s|m|h|d)")
OUTPUT_FORMATS: Final = ("table", "wide", "json", "yaml", "jsonpath")
SYNONYMS: Final = {
    "monitor": ("observe",),
    "encrypt": ("encryption",),
    "list": ("ls",),
    "get": ("describe",),
    "delete": ("rm",),
    "relabel": ("label",),
    "drain": ("cordon",),
    "undrain": ("uncordon",),
}


class BadPair(argparse.ArgumentTypeError):
    """An argument does not have the form ``key=value``."""

    def __init__(self, text: str) -> None:
        super().__init__(f"{text!r} is not key=value")


class BadNumber(argparse.ArgumentTypeError):
    """An argument is not a number in the expected range."""

    def __init__(self, text: str, wanted: str) -> None:
        super().__init__(f"{text!r} is not {wanted}")


class BadTime(argparse.ArgumentTypeError):
    """An argument is neither an age nor a point in time."""

    def __init__(self, text: str) -> None:
        super().__init__(f"{text!r} is neither an age such as 90s, 30m, 24h or 7d, nor a time such as 2026-01-31T12:00")


def command(
    group: Parsers, name: str, run: Handler, summary: str, examples: str = "", *, aliases: Sequence[str] | None = None
) -> argparse.ArgumentParser:
    """Add a subcommand that ``run`` carries out."""
    parser: argparse.ArgumentParser = group.add_parser(
        name,
        aliases=SYNONYMS.get(name, ()) if aliases is None else aliases,
        help=summary,
        description=summary[0].upper() + summary[1:] + ".",
        epilog=f"examples:\n{examples}" if examples else None,
    )
    parser.set_defaults(run=run)
    return parser


def leaf_command(nouns: Parsers, name: str, run: Handler, examples: str) -> argparse.ArgumentParser:
    """Add a command that has no subcommands."""
    return command(nouns, name, run, COMMANDS[name].summary, examples, aliases=() if name in OBJECT_COMMANDS else None)


def add_group(commands: Parsers, name: str) -> Parsers:
    """Add a command, and return the collection to which its subcommands are added."""
    summary, aliases = COMMANDS[name]
    also = f"aliases: {', '.join(aliases)}" if aliases else None
    parser = commands.add_parser(
        name,
        aliases=SYNONYMS.get(name, ()),
        help=summary,
        description=summary[0].upper() + summary[1:] + ".",
        epilog=also,
    )
    return parser.add_subparsers(title="subcommands", dest="verb", required=True, metavar="SUBCOMMAND")


def add_output(parser: argparse.ArgumentParser, result: object, *more: str, default: str = "table") -> None:
    """Add ``-o``.

    Args:
        result: Type of the JSON output, for docs/cli.schema.json. For a stream, the type of one
            item.
        more: Output formats in addition to :data:`OUTPUT_FORMATS`.
    """
    forms = (*more, *OUTPUT_FORMATS)
    summary = f"output format: {', '.join(forms)}=TEMPLATE (default {default})"
    read = partial(parse_output, forms)
    parser.add_argument("-o", "--output", type=read, default=Output(default), metavar="FORMAT", help=summary)
    parser.set_defaults(result=result, forms=forms)


def add_listing(group: Parsers, run: Handler, item: Any, summary: str, examples: str) -> list[argparse.ArgumentParser]:
    """Add the subcommands ``list`` and ``get``.

    They differ only in their machine-readable output; see :func:`one_or_all`.

    Args:
        item: Type of the listed items.
    """
    parsers = []
    for verb, text, result in (
        ("list", summary, list[item]),
        ("get", "show items by name, or list all if no name is given", item | list[item]),
    ):
        parser = command(group, verb, run, text, examples)
        add_names(parser, "name, as shown in the first column of the list")
        parser.set_defaults(is_get=verb == "get")
        add_output(parser, result, "name")
        parsers.append(parser)
    return parsers


def one_or_all(arguments: argparse.Namespace, items: Sequence[object]) -> object:
    """Return the list of items, or the single item for ``get`` with one name, as kubectl does."""
    return items[0] if arguments.is_get and len(arguments.names) == len(items) == 1 else items


def add_names(parser: argparse.ArgumentParser, summary: str) -> None:
    """Add ``names``, a list of positional arguments that may be empty."""
    parser.add_argument("names", nargs="*", default=[], metavar="NAME", help=summary)


def add_repeatable(parser: argparse.ArgumentParser, *flags: str, **options: Any) -> None:
    """Add an option that collects its values in a list."""
    parser.add_argument(*flags, action="append", default=[], **options)


def add_selector(parser: argparse.ArgumentParser) -> None:
    """Add ``-l``, as a :class:`LabelSelector`."""
    summary = "filter by label selector, such as app=web,tier!=db,'env in (a,b)'"
    parser.add_argument(
        "-l", "--selector", type=parse_selector, default=LabelSelector(), metavar="LABELS", help=summary
    )


def add_scope(parser: argparse.ArgumentParser) -> None:
    """Add ``-n`` and ``-A`` to a listing command. ``namespace`` is None for all namespaces."""
    parser.add_argument("-n", "--namespace", type=parse_namespace, metavar="NAME", help="only this namespace")
    parser.add_argument(
        "-A",
        "--all-namespaces",
        dest="namespace",
        action="store_const",
        const=None,
        help="all namespaces (same as omitting -n)",
    )


def qualify(arguments: argparse.Namespace, name: str) -> str:
    """Return a name as ``namespace/name``. The namespace defaults to ``-n``, then to
    ``default``.
    """
    return name if "/" in name else f"{arguments.namespace or 'default'}/{name}"


def add_node(parser: argparse.ArgumentParser, summary: str) -> None:
    """Add ``--node``, which must be given."""
    parser.add_argument("--node", required=True, metavar="NAME", help=summary)


def add_namespace(parser: argparse.ArgumentParser) -> None:
    """Add ``-n``, the namespace for names and objects that specify none."""
    summary = "namespace for names and objects that specify none (default: default)"
    parser.add_argument("-n", "--namespace", type=parse_namespace, default="default", metavar="NAME", help=summary)


def add_dry_run(parser: argparse.ArgumentParser) -> None:
    """Add ``--dry-run``."""
    parser.add_argument(
        "--dry-run",
        nargs="?",
        const="server",
        default="none",
        choices=DRY_RUNS,
        help="only show what would change",
    )


def add_allow_unenforced(parser: argparse.ArgumentParser) -> None:
    """Add ``--allow-unenforced``."""
    parser.add_argument(
        "--allow-unenforced",
        action="store_true",
        help="accept policy fields that Cilia does not enforce yet (docs/guides/policy.md)",
    )


def add_since(parser: argparse.ArgumentParser) -> None:
    """Add ``--since``, as Unix time in ns; 0 if it isn't given."""
    parser.add_argument(
        "--since",
        type=parse_since,
        default=0,
        metavar="AGE",
        help="only flows newer than an age such as 24h or 7d, or a time such as 2026-01-31T12:00",
    )


def add_seconds(parser: argparse.ArgumentParser, option: str, default: float | None, summary: str) -> None:
    """Add an option that is a time in seconds."""
    parser.add_argument(option, type=parse_seconds, default=default, metavar="SECONDS", help=summary)


def parse_output(forms: Sequence[str], text: str) -> Output:
    """Read the value of ``-o``."""
    form, equals, template = text.partition("=")
    if form not in forms or bool(equals) != (form == "jsonpath"):
        near = "" if form in forms else suggest(form, forms)
        raise argparse.ArgumentTypeError(f"{text!r} is not one of {', '.join(forms)}=TEMPLATE{near}")
    if not equals:
        return Output(form)
    from cilia.cli.commands.screen.jsonpath import parse_template  # loads jsonpath-ng, so only on demand

    try:
        return Output(form, parse_template(template))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _parse_age(age: str) -> float | None:
    """Read an age such as ``90s`` or ``1h30m``; None if the text is something else."""
    if not age or _AGE_RE.sub("", age):
        return None
    return sum(float(number) * UNIT_SECONDS[unit] for number, unit in _AGE_RE.findall(age))


def parse_count(text: str) -> int:
    """Read a whole number above zero.

    Raises:
        BadNumber: The text is something else.
    """
    if not (text.isascii() and text.isdecimal()) or int(text) == 0:
        raise BadNumber(text, "a whole number above 0")
    return min(int(text), sys.maxsize)


def parse_number(maximum: int, text: str) -> int:
    """Parse an integer from zero to ``maximum``.

    Raises:
        BadNumber: The text is not such an integer.
    """
    if not (text.isascii() and text.isdecimal()) or int(text) > maximum:
        raise BadNumber(text, f"a whole number from 0 to {maximum}")
    return int(text)


def parse_seconds(text: str) -> float:
    """Parse a positive, finite duration: a number of seconds, or a value with units such as ``2m``.

    Raises:
        BadNumber: The text is not such a duration.
    """
    try:
        seconds = _parse_age(text) or float(text)
    except ValueError:
        raise BadNumber(text, "a time in seconds") from None
    if not 0 < seconds < math.inf:
        raise BadNumber(text, "a time in seconds above 0")
    return seconds


def parse_since(text: str) -> int:
    """Read an age or a point in time; returns Unix time in ns.

    Raises:
        BadTime: The text is something else.
    """
    if (seconds := _parse_age(text)) is not None:
        return max(time.time_ns() - round(seconds * 1000) * 1_000_000, 1)
    try:
        return parse_rfc3339(text)
    except ValueError:
        raise BadTime(text) from None


def parse_pair(text: str) -> tuple[str, str]:
    """Read ``key=value``.

    Raises:
        BadPair: There is no ``=``, or no key.
    """
    key, equals, value = text.partition("=")
    if not key or not equals:
        raise BadPair(text)
    return key, value
