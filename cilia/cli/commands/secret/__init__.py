"""``cilia secret``: manages the secrets that HTTP and TLS rules name. It never prints a value."""

import argparse
import time

from cilia.cli.commands.arguments import (
    Parsers,
    add_group,
    add_listing,
    add_output,
    add_scope,
    command,
    one_or_all,
    qualify,
)
from cilia.cli.commands.output import inform, say
from cilia.cli.commands.secret import changes
from cilia.cli.commands.session import with_session
from cilia.client.formatting import format_age
from cilia.client.session import Session
from cilia.contracts.kinds import kind_of, kinds_of
from cilia.contracts.principals import Role
from cilia.contracts.secrets import (
    POLICY_SECRET_ENCRYPTION,
    POLICY_SECRET_LIST,
    ListSecrets,
    SecretsEncryption,
    SecretSummary,
    SetSecretsEncryption,
)
from cilia.contracts.tables import policy_name
from cilia.runtime.errors import Failure, NoResponders, Unknown
from cilia.runtime.pki.sealing import KEY_HOLDERS


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    subcommands = add_group(commands, "secret")
    summary = "list secrets, without their values"
    examples = "  cilia secret list\n  cilia secret get shop/web-tls -o json\n"
    for parser in add_listing(subcommands, with_session(show_secrets), SecretSummary, summary, examples):
        add_scope(parser)
    changes.add_subcommands(subcommands)
    add_subcommands(subcommands)


async def show_secrets(arguments: argparse.Namespace, session: Session) -> None:
    """Print the stored secrets, and the missing ones that policies or gateways name."""
    listed = await session.call(POLICY_SECRET_LIST, ListSecrets())
    known = {each.name: each for each in listed.secrets}
    names = [qualify(arguments, name) for name in arguments.names]
    for name in names:
        if name not in known:
            raise Unknown("secret", name, known)
    names = names or [name for name in known if arguments.namespace in (None, name.partition("/")[0])]
    shown = [known[name] for name in names]
    columns = ("name", "items", "expires", "used by", "author")
    arguments.output.listing(
        one_or_all(arguments, shown), columns, map(_format_row, shown), empty="no secrets", extra=("author",)
    )


def _format_row(secret: SecretSummary) -> tuple[str, ...]:
    expires = "-"
    if secret.expires_seconds is not None:
        left = secret.expires_seconds - time.time()
        expires = f"in {format_age(left)}" if left > 0 else f"{format_age(-left)} ago"
    users = ",".join(policy_name(key) if kind_of(key) in kinds_of("policy") else key for key in secret.users[:2])
    users += f" and {secret.user_count - 2} more" if secret.user_count > 2 else ""
    items = "(missing)" if secret.is_missing else "(cannot be decrypted)" if secret.locked else ",".join(secret.items)
    return secret.name, items, expires, users or "-", secret.author or "-"


# ``cilia secret encrypt`` and ``decrypt``: choose how etcd stores secrets and mesh credentials.


class StoredSecretsView(SecretsEncryption, frozen=True, kw_only=True):
    """How one component stores its secrets."""

    component: str


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommands."""
    for name, summary in (
        ("decrypt", "store secrets unencrypted in etcd"),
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
            inform("mesh: not running; skipped")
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
