"""Errors in managing certificates and the CA."""

from pathlib import Path

from cilia.contracts.principals import Principal
from cilia.runtime.errors import Failure


class BadPrincipal(Failure):
    """A name is not a valid principal."""

    exit_code = 2

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(f"no credentials for {name!r}: {reason}")


class NotRevocable(Failure):
    """A principal's certificates cannot be revoked."""

    exit_code = 2

    def __init__(self, principal: Principal, reason: str) -> None:
        super().__init__(f"{principal}: cannot be revoked: {reason}")


class NoAuthority(Failure):
    """A directory has no certificate authority."""

    def __init__(self, directory: Path) -> None:
        super().__init__(f"{directory} has no certificate authority; create one with 'cilia pki init'")


class AuthorityExpired(Failure):
    """The certificate authority has expired, so it cannot sign."""

    def __init__(self, day: str) -> None:
        super().__init__(f"the CA expired on {day}; create a new one with 'cilia pki rotate --authority prepare'")


class DamagedCertificate(Failure):
    """A file is not a valid certificate from ``cilia pki``."""

    def __init__(self, file: Path, reason: str) -> None:
        super().__init__(f"{file} is not a certificate issued by 'cilia pki': {reason}")


class WrongPhase(Failure):
    """A step of the CA rotation was requested out of order."""

    def __init__(self, step: str, reason: str) -> None:
        super().__init__(f"--authority {step}: {reason}")


class NotRenewed(Failure):
    """A certificate cannot be renewed, and a retry does not help. The message says why."""
