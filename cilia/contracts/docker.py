"""The part of the agent's API that the Docker network driver uses (docs/getting-started/docker.md).

=====================  =========================  =========================
call                   arguments                  response
=====================  =========================  =========================
``docker-addresses``   :class:`~.messages.Empty`  :class:`FreeAddresses`
``docker-report``      :class:`DockerReport`      :class:`~.messages.Empty`
``docker-resolver``    ``EndpointReference``      ``ResolvConf``
=====================  =========================  =========================
"""

from typing import Final

from cilia.contracts.messages import Message

REPORT_SECONDS: Final = 10.0
"""Interval between the driver's reports."""


class FreeAddresses(Message, frozen=True):
    """Addresses for a later ``endpoint-create``; empty for a family that the node does not use.

    They are not reserved, so they cannot leak. The node assigns all other free addresses first.
    """

    ipv4: str
    ipv6: str


class DockerReport(Message, frozen=True):
    """The driver's state, which the agent includes in its status."""

    containers: int
    """Number of running containers that the driver manages."""
    problems: tuple[str, ...] = ()
