"""``cilia policy``: one module for each subcommand or group of related subcommands."""

from cilia.cli.commands.policy.subcommands import add_parser as add_parser
