"""The options that ``cilia monitor`` and ``cilia flows`` share: filters, times and limits."""

import argparse

from cilia.cli.commands.arguments import add_seconds, add_since, parse_count, parse_since
from cilia.client.flows.filters import add_filter_options


def add_filters(parser: argparse.ArgumentParser) -> None:
    """Add the flow filters, and the options for the time range and the number of flows."""
    parser.add_argument("--last", type=parse_count, metavar="N", help="show only the last N flows")
    add_since(parser)
    parser.add_argument(
        "--until", type=parse_since, default=0, metavar="AGE", help="only flows older than this age or time"
    )
    parser.add_argument("-f", "--follow", action="store_true", help="keep printing new flows")
    parser.add_argument("--count", type=parse_count, metavar="N", help="exit after N flows")
    add_seconds(parser, "--timeout", None, "exit after this time; exit code 3 if --count is not reached")
    add_filter_options(parser)
