"""Finds mesh clusters that do not encrypt although other clusters of the mesh do. No I/O."""

from collections.abc import Iterator, Mapping

from cilia.client.status.report import Check, Level
from cilia.contracts.encryption import EncryptionStatus, Phase
from cilia.runtime.text.lists import join_few


def is_enabled(status: EncryptionStatus | None) -> bool | None:
    """Return whether a cluster encrypts or is about to; None if its status is unknown."""
    return None if status is None else status.plan.target.phase is not Phase.OFF


def compare_encryption(states: Mapping[str, bool | None]) -> Iterator[Check]:
    """Yield a finding for each cluster that does not encrypt although another cluster does.

    Args:
        states: The result of :func:`is_enabled`, by cluster.
    """
    encrypting = [name for name, encrypts in states.items() if encrypts]
    rule = f"encryption is enabled in {join_few(encrypting)}, and all clusters of a mesh must encrypt"
    for name, encrypts in states.items():
        if encrypting and encrypts is None:
            yield Check(
                name, Level.WARNING, f"failed to check whether {name} encrypts (it may need an upgrade); {rule}"
            )
        elif encrypting and not encrypts:
            advice = f"run 'cilia --cluster {name} encrypt enable'"
            yield Check(name, Level.ERROR, f"{name} does not encrypt, but {rule}; {advice}")
