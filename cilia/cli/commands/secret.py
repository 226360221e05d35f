"""``cilia secret``: manages the secrets that HTTP and TLS rules name. It never prints a value."""

import argparse
import base64
import os
import re
import sys
import time
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from difflib import get_close_matches
from pathlib import Path
from typing import Final

from cilia.cli.commands.arguments import (
    Parsers,
    add_group,
    add_listing,
    add_namespace,
    add_output,
    add_repeatable,
    add_scope,
    add_seconds,
    command,
    one_or_all,
    qualify,
)
from cilia.cli.commands.output import Output, inform, say, warn
from cilia.cli.commands.policy.changes import await_realised
from cilia.cli.commands.policy.files import add_file_options, read_files
from cilia.cli.commands.session import with_session
from cilia.client.formatting import format_age
from cilia.client.session import Session
from cilia.contracts.agent import AGENT_SECRETS_WAIT, AwaitSecrets
from cilia.contracts.calls import Call, Q
from cilia.contracts.ids import Revision
from cilia.contracts.kinds import kind_of, kinds_of
from cilia.contracts.names import MAX_TEXT_LENGTH
from cilia.contracts.principals import Role
from cilia.contracts.secrets import (
    MAX_SECRET_BYTES,
    POLICY_SECRET_APPLY,
    POLICY_SECRET_DELETE,
    POLICY_SECRET_ENCRYPTION,
    POLICY_SECRET_LIST,
    ApplySecret,
    DeleteSecret,
    ListSecrets,
    Secret,
    SecretChanged,
    SecretsEncryption,
    SecretSummary,
    SetSecretsEncryption,
)
from cilia.contracts.tables import policy_name
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.errors import BadPolicy, without_anchor
from cilia.manifests.objects import read_name
from cilia.model.http.policy_secrets import CERTIFICATE, PRIVATE_KEY, InvalidSecret, check_secret
from cilia.model.policy.language.manifests import Manifests
from cilia.runtime.errors import BadInput, Failure, NoResponders, Unavailable, Unknown
from cilia.runtime.pki.sealing import KEY_HOLDERS

_FIELDS: Final = ("apiVersion", "kind", "metadata", "type", "data", "stringData", "immutable")
_KNOWN_PATH: Final = re.compile(rf"(items\[\d+\]\.)?(metadata\.name(space)?|{'|'.join(_FIELDS)})\b")


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    subcommands = add_group(commands, "secret")
    summary = "list secrets, without their values"
    examples = "  cilia secret list\n  cilia secret get shop/web-tls -o json\n"
    for parser in add_listing(subcommands, with_session(show_secrets), SecretSummary, summary, examples):
        add_scope(parser)
    _add_changes(subcommands)
    _add_encryption(subcommands)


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


def _add_encryption(subcommands: Parsers) -> None:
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


# ``cilia secret apply``, ``create`` and ``delete``: change secrets of policies and gateways.


def _add_changes(group: Parsers) -> None:
    """Add the subcommands."""
    examples = "  cilia secret apply -f secrets.yaml\n"
    parser = command(group, "apply", apply, "create or replace secrets from Kubernetes Secret manifests", examples)
    add_file_options(parser, required=True, things="Secrets")
    _add_common_options(parser)

    examples = (
        "  cilia secret create tls web-tls --cert web.crt --key web.key\n"
        "  cilia secret create generic roots --from-file ca.crt=roots.pem --replace\n"
    )
    parser = command(group, "create", create, "create a secret from files", examples)
    parser.add_argument("type", choices=("generic", "tls"), help="type of the secret; tls requires --cert and --key")
    parser.add_argument("name", metavar="NAME", help="name, or namespace/name")
    parser.add_argument("--cert", metavar="FILE", help=f"PEM certificate chain, stored as {CERTIFICATE}")
    parser.add_argument("--key", metavar="FILE", help=f"PEM private key, stored as {PRIVATE_KEY}")
    summary = "add an item from a file; ITEM=- reads standard input; repeatable"
    add_repeatable(parser, "--from-file", metavar="[ITEM=]FILE", help=summary)
    summary = "add an item with this value, which other users can see in the process list; repeatable"
    add_repeatable(parser, "--from-literal", metavar="ITEM=VALUE", help=summary)
    parser.add_argument("--replace", action="store_true", help="overwrite the secret if it exists")
    _add_common_options(parser)

    parser = command(group, "delete", with_session(delete), "delete secrets", "  cilia secret delete shop/web-tls\n")
    parser.add_argument("names", nargs="+", metavar="NAME", help="name, or namespace/name")
    parser.add_argument("--ignore-not-found", action="store_true", help="skip secrets that do not exist")
    _add_common_options(parser)


def _add_common_options(parser: argparse.ArgumentParser) -> None:
    add_namespace(parser)
    parser.add_argument("--wait", action="store_true", help="wait until the change is in effect on every node")
    add_seconds(parser, "--timeout", 10.0, "timeout for --wait (default %(default)s)")
    add_output(parser, list[SecretChanged])


def apply(arguments: argparse.Namespace) -> int:
    """Validate all manifests, and then store their secrets one by one."""
    secrets = read_files(arguments, SecretManifests(arguments.namespace, strict=arguments.strict))
    return _store_secrets(arguments, secrets.values(), must_be_new=False)


def create(arguments: argparse.Namespace) -> int:
    """Store one secret whose items are given by options."""
    name = qualify(arguments, arguments.name)
    if arguments.type == "tls" and not (arguments.cert and arguments.key):
        raise BadInput(f"secret {name}", "the type tls requires --cert and --key")
    items = list(_given_items(arguments))
    secret = Secret(name, dict(items))
    if len(secret.items) < len(items):
        raise BadInput(f"secret {name}", "two items (data keys) have the same name")
    try:
        check_secret(secret)
    except InvalidSecret as error:
        raise BadInput(f"secret {name}", str(error)) from None
    return _store_secrets(arguments, (secret,), must_be_new=not arguments.replace)


async def delete(arguments: argparse.Namespace, session: Session) -> None:
    """Delete secrets. If a name is unknown, none is deleted."""
    listed = await session.call(POLICY_SECRET_LIST, ListSecrets())
    stored = {each.name for each in listed.secrets if not each.is_missing}
    names = {qualify(arguments, name) for name in arguments.names}
    if names - stored and not arguments.ignore_not_found:
        raise Unknown("secret", min(names - stored), stored)
    requests = (DeleteSecret(name, session.person) for name in sorted(names & stored))
    await _send_requests(session, POLICY_SECRET_DELETE, requests, arguments.output)
    await _wait_for_agents(arguments, session, names)


def _given_items(arguments: argparse.Namespace) -> Iterator[tuple[str, bytes]]:
    for item, path in ((CERTIFICATE, arguments.cert), (PRIVATE_KEY, arguments.key)):
        if path is not None:
            yield item, _read_bytes(path)
    for text in arguments.from_file:
        item, equals, path = text.partition("=")
        yield (item, _read_bytes(path)) if equals else (Path(text).name, _read_bytes(text))
    for text in arguments.from_literal:
        item, equals, value = text.partition("=")
        if not equals:
            raise BadInput("--from-literal", "must be ITEM=VALUE")
        yield item, os.fsencode(value)


def _read_bytes(path: str) -> bytes:
    if "-----BEGIN" in path:
        raise BadInput("--cert, --key or --from-file", "takes the name of a file, not its content")
    try:
        with open(sys.stdin.fileno() if path == "-" else path, "rb", closefd=path != "-") as file:
            data = file.read(MAX_SECRET_BYTES + 1)
    except OSError as error:
        raise BadInput(path, error.strerror or str(error)) from error
    if len(data) > MAX_SECRET_BYTES:
        raise BadInput(path, f"is too large: a secret has at most {MAX_SECRET_BYTES:,} bytes")
    return data


def _store_secrets(arguments: argparse.Namespace, secrets: Collection[Secret], *, must_be_new: bool) -> int:
    async def send(_: argparse.Namespace, session: Session) -> None:
        requests = (ApplySecret(secret, session.person, must_be_new) for secret in secrets)
        await _send_requests(session, POLICY_SECRET_APPLY, requests, arguments.output)
        if arguments.wait:
            await _wait_for_gateways(session, {secret.name for secret in secrets}, arguments.timeout)
        await _wait_for_agents(arguments, session, (secret.name for secret in secrets))

    for secret in secrets:
        value, *others = secret.items.values()
        if not others and value.endswith(b"\n") and value.count(b"\n") == 1:
            warn(
                f"the value of secret {secret.name} ends with a newline, so a policy's headerMatches rule cannot use it"
            )
    return with_session(send)(arguments)


async def _send_requests(session: Session, call: Call[Q, SecretChanged], requests: Iterable[Q], output: Output) -> None:
    results = []
    for request in requests:
        results.append(changed := await session.change(call, request))
        if not output.is_data:
            say(f"{changed.action:<9} Secret/{changed.name}")
        for text in changed.warnings:
            warn(text)
    if output.is_data:
        output.data(results)


async def _wait_for_gateways(session: Session, names: Collection[str], timeout_seconds: float) -> None:
    """Wait for the listeners that were closed because their secrets were missing."""
    listed = (each for each in (await session.call(POLICY_SECRET_LIST, ListSecrets())).secrets if each.name in names)
    if keys := tuple(
        f"Secret/{each.name}" for each in listed if {*map(kind_of, each.users)} - kinds_of("policy").keys()
    ):
        realised = await await_realised(session, Revision(0), timeout_seconds, keys=keys, owner="loadbalancer")
        if not realised.complete:
            reasons = "; ".join(realised.reasons or realised.stragglers)
            raise Unavailable(
                "a gateway", f"the change is stored, but is not served yet; see 'cilia status'. {reasons}"
            )


async def _wait_for_agents(arguments: argparse.Namespace, session: Session, names: Iterable[str]) -> None:
    """With ``--wait``, ask every agent, because only the agents know which secrets they hold."""
    if not arguments.wait:
        return
    nodes, request = list(await session.agents()), AwaitSecrets(tuple(names), arguments.timeout)
    responses = await session.call_nodes(nodes, AGENT_SECRETS_WAIT, request, arguments.timeout + 1)
    if late := [f"{node}: {response}" for node, response in responses.items() if isinstance(response, Failure)]:
        raise Unavailable(
            "a node",
            f"the change is stored, but {len(late):,} of {len(nodes):,} nodes have not confirmed it; "
            f"see 'cilia status'. {'; '.join(late[:3])}",
        )


# Reads Kubernetes Secret manifests. Errors give the place in the file, and never a value.


@dataclass(slots=True)
class SecretManifests(Manifests[Secret]):
    """Secrets in files."""

    noun = "Secret"
    kinds = ("Secret",)

    def read(self, source: str, text: str) -> None:
        """Read one more file."""
        first = len(self.errors)
        Manifests.read(self, source, text)
        self.errors[first:] = map(_redact_error, self.errors[first:])

    def parse(self, at: Field) -> tuple[str, Secret]:
        """Read and validate a Secret. As in Kubernetes, ``stringData`` overrides ``data``."""
        body = at.mapping()
        body.require("kind").one_of(("Secret",))
        body.only(*_FIELDS).require("apiVersion").one_of(("v1",))
        name, namespace = read_name(body, self.namespace)
        items = _read_items(body.inner("data"), is_base64=True) | _read_items(body.inner("stringData"), is_base64=False)
        if body.read("type", Field.text, "") == "kubernetes.io/tls" and not {CERTIFICATE, PRIVATE_KEY} <= items.keys():
            body.require("type").refuse(f"kubernetes.io/tls needs the items {CERTIFICATE} and {PRIVATE_KEY}")
        if body.read("immutable", Field.boolean, False):
            body.require("immutable").warn("has no effect: the secret can be replaced")
        secret = Secret(f"{namespace}/{name}", items)
        try:
            check_secret(secret)
        except InvalidSecret as error:
            at.refuse(f"secret {secret.name}: {error}")
        return secret.name, secret

    def is_foreign(self, kind: str) -> bool:
        """Return True unless the kind looks like a misspelling of Secret."""
        return not get_close_matches(kind[:MAX_TEXT_LENGTH].lower(), ("secret",), 1, 0.8)


def _read_items(fields: Mapping, *, is_base64: bool) -> dict[str, bytes]:
    items = {}
    if isinstance(fields.at.value, dict) and None in fields.at.value.values():
        fields.at.refuse('an item has no value (null); give it one, or write "" for an empty value')
    for name, field in fields:
        if not isinstance(text := field.value, str):
            field.refuse("the value must be a string; put it in quotes")
        try:
            items[name] = base64.b64decode("".join(text.split()), validate=True) if is_base64 else text.encode()
        except ValueError:
            field.refuse("the value is not base64; stringData takes plain text" if is_base64 else "invalid Unicode")
    return items


def _redact_error(error: BadPolicy) -> BadPolicy:
    """Remove the value and unknown keys: with a wrong indentation, either can be a secret."""
    known = _KNOWN_PATH.match(error.path)
    path, place = known[0] if known else "", (error.line, error.column)
    return BadPolicy(source=error.source, path=path, value=None, reason=without_anchor(error.reason), place=place)
