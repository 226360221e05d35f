"""``cilia policy``: one module for each subcommand or group of related subcommands."""

from cilia.commands.policy.subcommands import add_parser as add_parser
