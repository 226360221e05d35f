"""Keeps the node's certificate renewed from inside the agent, which saves a process per node."""

from collections.abc import Mapping

from cilia.runtime.configuration.servers_file import ServersFile
from cilia.runtime.pki.applicant import Applicant
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core


class EnrolmentSubsystem(Subsystem):
    """Runs the applicant if the setting ``enrolment_directory`` is given."""

    def __init__(self, config: Config) -> None:
        self._config = config

    def loops(self) -> Mapping[str, Loop]:
        """Return the loops that follow the issuers and ask them."""
        proof, nats = self._config.enrolment_directory, self._config.nats
        if not (proof and nats.tls and nats.servers_file):
            return {}
        file, applicant = ServersFile(nats.servers_file), Applicant(proof, nats.tls)
        return {
            "issuers": file.follow,
            "certificate": lambda: applicant.keep_renewed(lambda: file.servers.issuers, file.changed),
        }


def open_enrolment(core: Core, group: Group) -> None:
    """Open the feature."""
    group.add(EnrolmentSubsystem(core.config))
