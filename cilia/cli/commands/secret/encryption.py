"""``cilia secret encrypt`` and ``decrypt``: choose how etcd stores secrets and mesh credentials."""

import argparse

from cilia.cli.commands.arguments import Parsers, add_output, command
from cilia.cli.commands.output import inform, say
from cilia.cli.commands.session import with_session
from cilia.client.session import Session
from cilia.contracts.principals import Role
from cilia.contracts.secrets import POLICY_SECRET_ENCRYPTION, SecretsEncryption, SetSecretsEncryption
from cilia.runtime.errors import Failure, NoResponders
from cilia.runtime.pki.sealing import KEY_HOLDERS


class StoredSecretsView(SecretsEncryption, frozen=True, kw_only=True):
    """How one component stores its secrets."""

    component: str


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommands."""
    for name, summary in (
        ("decrypt", "store secrets unencrypted in etcd, to prepare a rollback to an older release"),
        ("encrypt", "store secrets encrypted again, which is the default on a cluster with TLS"),
    ):
        parser = command(subcommands, name, with_session(convert_secrets), summary, f"  cilia secret {name}\n")
        parser.set_defaults(encrypts=name == "encrypt")
        add_output(parser, list[StoredSecretsView])


async def convert_secrets(arguments: argparse.Namespace, session: Session) -> None:
    """Convert the secrets of each component that stores any, and fail if some are left."""
    request, views, problems = SetSecretsEncryption(arguments.encrypts), [], []
    for component in KEY_HOLDERS:
        try:
            result = await session.call(POLICY_SECRET_ENCRYPTION.of(component), request, timeout=60.0)
        except NoResponders:
            if component is not Role.MESH:
                raise
            inform("mesh: not running, or of an older release; skipped")
            continue
        views.append(StoredSecretsView(result.encrypted, result.clear, result.warning, component=component))
        if request.is_enabled and result.clear:
            problems.append(f"{component}: {result.warning}")
        elif not request.is_enabled and result.encrypted:
            problems.append(f"{component}: some secrets cannot be decrypted; see 'cilia status'")
    if arguments.output.is_data:
        arguments.output.data(views)
    else:
        for each in views:
            say(f"{each.component}: {each.encrypted} encrypted, {each.clear} not encrypted")
    if problems:
        raise Failure("\n".join(problems))
