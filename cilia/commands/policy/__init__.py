"""``cilia policy``: one module for each subcommand or group of related subcommands."""

from cilia.commands.policy.verbs import add_parser as add_parser
