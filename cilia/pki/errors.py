"""Errors in managing certificates and the CA."""

from pathlib import Path

from cilia.contracts.principals import Principal
from cilia.errors import Failure


class BadPrincipal(Failure):
    """Error of a name that nobody has credentials under."""

    exit_code = 2

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(f"no credentials for {name!r}: {reason}")


class NotRevocable(Failure):
    """Error of somebody whose certificates can't be revoked."""

    exit_code = 2

    def __init__(self, principal: Principal, reason: str) -> None:
        super().__init__(f"{principal}: cannot be revoked: {reason}")


class NoAuthority(Failure):
    """Error of a directory without an authority."""

    def __init__(self, directory: Path) -> None:
        super().__init__(f"{directory} has no certificate authority; create one with 'cilia pki init'")


class AuthorityExpired(Failure):
    """Error of an authority that can't sign any more."""

    def __init__(self, day: str) -> None:
        super().__init__(
            f"the authority expired on {day}; create a new one with 'cilia pki rotate --authority prepare'"
        )


class DamagedCertificate(Failure):
    """Error of a certificate that is none of ours."""

    def __init__(self, file: Path, reason: str) -> None:
        super().__init__(f"{file} is not a certificate issued by 'cilia pki': {reason}")


class WrongPhase(Failure):
    """Error of a step in the change of the authority that isn't due."""

    def __init__(self, step: str, reason: str) -> None:
        super().__init__(f"--authority {step}: {reason}")
