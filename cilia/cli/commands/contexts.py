"""Looks up how to connect to another cluster by name, for commands that use several clusters.

The name is a local cluster's name, ``k8s:CONTEXT``, or a *context*. A context is a section of the
TOML file ``$CILIA_CONTEXTS``::

    [west]
    nats = "nats://nats.west.example:4222"
    tls = "west/admin.ann"       # relative to this file
    pki = "west"                 # only for 'cilia mesh'

    [north]
    kubernetes = "north-admin"   # context of kubectl
"""

import os
from argparse import Namespace
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
from msgspec import Struct

from cilia.cli.commands.kubernetes.choice import KUBERNETES
from cilia.cli.commands.session import open_session
from cilia.cli.localcluster.discovery import cluster_names
from cilia.client.session import Session
from cilia.runtime.errors import BadInput
from cilia.runtime.files.encoding import BadEncoding, decode_text


class Context(Struct, frozen=True, forbid_unknown_fields=True):
    """One table of the contexts file."""

    nats: str = ""
    tls: str = ""
    pki: str = ""
    kubernetes: str = ""


class NoContext(BadInput):
    """A cluster is neither local nor defined in the contexts file."""

    def __init__(self, name: str, file: Path) -> None:
        super().__init__(f"cluster {name!r}", f"not a local cluster, and not defined in {file}")


def arguments_for(name: str) -> Namespace:
    """Return the global options that select a cluster by name.

    They exclude the environment's credentials, which belong to the command's own cluster.

    Raises:
        NoContext, BadInput: The cluster is unknown, or the contexts file is invalid.
    """
    file = Path(os.environ.get("CILIA_CONTEXTS") or "~/.config/cilia/contexts.toml").expanduser()
    context = _read_contexts(file).get(name)
    if context is None and name.partition(":")[0] != KUBERNETES and name not in cluster_names():
        raise NoContext(name, file)
    if context is not None and bool(context.nats) == bool(context.kubernetes):
        raise BadInput(str(file), f"the context [{name}] needs either the key 'nats' or the key 'kubernetes'")
    context = context or Context()
    tls, pki = (file.parent / Path(path).expanduser() if path else None for path in (context.tls, context.pki))
    cluster = f"{KUBERNETES}:{context.kubernetes}" if context.kubernetes else name
    return Namespace(cluster=cluster, nats=context.nats or None, tls=tls, directory=pki, is_other=True)


@asynccontextmanager
async def open_cluster(name: str) -> AsyncIterator[Session]:
    """Connect to a cluster by name, with the user's credentials for that cluster."""
    async with open_session(arguments_for(name)) as session:
        yield session


def _read_contexts(file: Path) -> dict[str, Context]:
    try:
        return msgspec.toml.decode(decode_text(file.read_bytes()), type=dict[str, Context])
    except FileNotFoundError:
        return {}
    except (msgspec.DecodeError, BadEncoding) as error:
        raise BadInput(str(file), str(error)) from None
