"""``cilia status``: collects (``survey``) and evaluates (``checks``, ``agents``) cluster status."""

from cilia.commands.status.command import add_parser as add_parser
