"""``cilia sysdump``: collects a cluster's state and logs in one archive, for troubleshooting."""

from cilia.cli.commands.sysdump.command import add_parser as add_parser
