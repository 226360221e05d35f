"""Opens the Hubble API and the exporter. They are imported only if on, because that is slow."""

from services.agent.base.subsystem import Group
from services.agent.core.assembly import Core


def open_hubble(core: Core, group: Group) -> None:
    """Open the subsystems that the settings turn on."""
    config = core.config
    if config.hubble_socket:
        from services.agent.features.hubble.subsystem import HubbleSubsystem

        group.add(HubbleSubsystem(config, core.flows, core.events))
    if config.hubble_export.file_path or config.hubble_export.dynamic_file:
        from services.agent.features.hubble.export.subsystem import ExportSubsystem

        group.add(ExportSubsystem(config, core.flows))
