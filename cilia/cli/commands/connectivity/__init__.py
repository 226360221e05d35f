"""``cilia connectivity test``: tests connectivity and policy between nodes with temporary pods."""

from cilia.cli.commands.connectivity.command import add_parser as add_parser
