"""Declares the subjects that carry JSON messages without a reply.

Together with the calls and the tables, they make up docs/reference/asyncapi.json. A channel's
purpose is the docstring below it.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from cilia.contracts.agent_events import AgentEvents
from cilia.contracts.drift import ForeignChange
from cilia.contracts.flow_events import FlowBatch, ObserveFlows
from cilia.contracts.flows import ShadowVerdicts
from cilia.contracts.identity_service import PodsChanged
from cilia.contracts.messages import Message
from cilia.contracts.realisation import Acknowledgement
from cilia.contracts.secrets import SecretsBeacon
from cilia.contracts.subjects import Subjects


@dataclass(frozen=True)
class Channel:
    """A subject and its message.

    Attributes:
        subject: Returns the subject, with its variable tokens in braces.
        is_inbound: Clients publish the message. Otherwise Cilia does.
    """

    name: str
    subject: Callable[[Subjects], str]
    message: type[Message]
    is_inbound: bool = False


ACKNOWLEDGEMENTS: Final = Channel("ack", lambda subjects: subjects.ack("{node}"), Acknowledgement)
"""An agent reports the policy that its node enforces."""
AGENT_EVENTS: Final = Channel("events", lambda subjects: subjects.events("{node}"), AgentEvents)
"""An agent publishes its new events, at most once per second."""
DRIFT: Final = Channel("drift", lambda subjects: subjects.drift("{node}"), ForeignChange)
"""An agent has repaired kernel state that another program changed."""
OBSERVE: Final = Channel("observe", lambda subjects: subjects.observe(), ObserveFlows, is_inbound=True)
"""A client selects the flows of a stream, and repeats that every second."""
STREAM_FLOWS: Final = Channel("flow.stream", lambda subjects: subjects.flow("{stream}", "{node}"), FlowBatch)
"""An agent publishes the flows that ``observe`` selected. A message that does not start with ``{``
is compressed with zlib.
"""
ALL_FLOWS: Final = Channel("flow", lambda subjects: subjects.flow(node="{node}"), FlowBatch)
"""An agent with the setting ``flows`` publishes all its flows."""
POD_CHANGES: Final = Channel("pods.changed", lambda subjects: subjects.pod_changes(), PodsChanged)
"""The identity component lists the addresses whose cached pod names are out of date."""
SECRET_CHANGES: Final = Channel("secrets.changed", lambda subjects: subjects.secret_changes(), SecretsBeacon)
"""The policy component announces the version of the secrets."""
SHADOW_VERDICTS: Final = Channel("shadow", lambda subjects: subjects.shadow(), ShadowVerdicts)
"""The recorder publishes the recorded flows that shadow policies would affect."""
