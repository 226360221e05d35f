"""The directory in which ``cilia pki`` stores a cluster's credentials.

::

    authority/current/   the signing CA's certificate and key; they stay on this machine
    authority/next/      during CA rotation: trusted, but not signing yet
    authority/former/    during CA rotation: trusted while its key exists, but no longer signing
    authority/issued     serial number and principal of each certificate that was ever issued
    authority/format     format version of the directory (cilia.runtime.files.formats)
    authority/peers/     the latest certificate of each remote cluster, without its key
    authority/members/   a CA each for etcd and NATS, by which their members authenticate each other
    authority/secrets.key  encrypts secrets in etcd (see sealing.py); policy and mesh have copies
    <principal>/         ca.crt, tls.crt, tls.key: all that a process needs (cilia.runtime.net.tls)
    nats/nats.conf       for nats-server to include: TLS, and each principal's permissions
    {etcd,nats}/peers-*  the members' ca.crt, tls.crt and tls.key
    etcd/revoked.crl     etcd's revocation list; hubble and mesh have copies

nats-server reads its files on a reload. etcd reads ``ca.crt`` at startup and its other files on
each handshake. ``nats.conf`` is therefore written last, together with nats-server's certificate, so
that a TLS handshake shows whether the server has loaded the latest files.

Only the owner can read any of it. Changes hold a lock on the directory, because an issuer renews
its certificates while commands replace or revoke them.
"""

import fcntl
import json
import os
import secrets
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from functools import wraps
from pathlib import Path
from typing import Concatenate, Final, ParamSpec, TypeVar

from cilia.contracts.mesh_service import PeerCredentials
from cilia.contracts.permissions import on_the_bus
from cilia.contracts.principals import ELECTED, SERVERS, Principal, Role, read_principal
from cilia.contracts.subjects import Subjects
from cilia.runtime.files.disk import sync_files
from cilia.runtime.files.formats import FORMAT_VERSION, UNVERSIONED, check_format
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY
from cilia.runtime.pki.authority import (
    CertInfo,
    IssuedCert,
    expiry,
    issue,
    key_id,
    make_authority,
    read_certificate,
    read_revoked,
    revoke,
    subject_of,
)
from cilia.runtime.pki.errors import (
    AuthorityExpired,
    BadPrincipal,
    NoAuthority,
    NotRevocable,
    WrongPhase,
)
from cilia.runtime.pki.files import MEMBERS_PREFIX, read_holders, write_private
from cilia.runtime.pki.sealing import KEY_HOLDERS, SECRETS_KEY, make_key, read_keys

BASE_PRINCIPALS: Final = tuple(Principal(role) for role in (*SERVERS, *ELECTED, Role.HUBBLE, Role.KEEPER))
"""Principals that every cluster has."""
_NATS: Final = Principal(Role.NATS)
_CRL_SERVERS: Final = (Role.HUBBLE, Role.MESH, Role.ETCD)
"""Servers that check the certificate revocation list."""
NATS_CONFIG: Final = "nats.conf"
CRL_FILE: Final = "revoked.crl"
FORMAT_FILE: Final = "format"
HANDSHAKE_SECONDS: Final = 10
LOOPBACK_HOSTS: Final = ("127.0.0.1", "localhost")
"""NATS's certificate always has these names, for clients of a published or forwarded port."""
_P = ParamSpec("_P")
_T = TypeVar("_T")


def _exclusive(
    method: Callable[Concatenate["PkiDirectory", _P], _T],
) -> Callable[Concatenate["PkiDirectory", _P], _T]:
    """Make a method hold the directory's lock."""

    @wraps(method)
    def locked(directory: "PkiDirectory", /, *arguments: _P.args, **named: _P.kwargs) -> _T:
        with directory.lock():
            return method(directory, *arguments, **named)

    return locked


class PkiDirectory:
    """Directory of the credentials of one cluster.

    Raises:
        UnsupportedFormat: A newer release wrote the directory.
    """

    def __init__(self, path: Path, cluster: str) -> None:
        self.path = path.absolute()
        self._subjects = Subjects(cluster)
        self.cluster = cluster
        self._current, self._next, self._previous = (
            self.path / "authority" / phase for phase in ("current", "next", "former")
        )
        self._issued = self.path / "authority" / "issued"
        self.peers_path = self.path / "authority" / "peers"
        self._members = self.path / "authority" / "members"
        self._format = self.path / "authority" / FORMAT_FILE
        self._is_locked = False
        self._check_format()

    @property
    def has_authority(self) -> bool:
        """Whether this is the directory of the certificate authority, rather than a copy."""
        return self._format.parent.is_dir()

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Keep other processes from changing the directory. A nested call does nothing."""
        if self._is_locked or not self.has_authority:
            yield
            return
        opened = os.open(self._format.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(opened, fcntl.LOCK_EX)
            self._is_locked = True
            yield
        finally:
            self._is_locked = False
            os.close(opened)

    def _check_format(self) -> int:
        # os.path.isfile also returns False if access is denied. Skipping the check is then safe,
        # because such a user cannot change the authority.
        recorded = self._format.read_bytes() if os.path.isfile(self._format) else UNVERSIONED
        return check_format(f"the certificate directory {self.path}", recorded)

    def of(self, principal: Principal) -> Path:
        """Return the directory of a principal's credentials."""
        return self.path / str(principal)

    def holders(self) -> dict[Principal, CertInfo]:
        """Return the parsed certificate of each principal, sorted by name.

        Raises:
            DamagedCertificate: A certificate file is invalid.
        """
        return read_holders(self.path)

    def authorities(self) -> dict[str, datetime]:
        """Return the expiry time of each authority: ``current``, ``next`` and ``former``."""
        present = (each / CERTIFICATE for each in (self._current, self._next, self._previous))
        return {each.parent.name: expiry(each.read_bytes()) for each in present if each.exists()}

    @_exclusive
    def complete(self, principals: Iterable[Principal], hosts: Sequence[str], now: datetime) -> list[Principal]:
        """Create the authority and any missing certificates. Return the principals that got one.

        This covers ``principals`` and the principals that every cluster has.
        """
        if not self._current.exists():
            self._make_authority(self._current, now)
        missing = [each for each in (*BASE_PRINCIPALS, *principals) if not (self.of(each) / CERTIFICATE).exists()]
        self._copy_secrets_key()
        self.issue(missing, hosts, now)
        self._revoke((), [role for role in _CRL_SERVERS if not (self.of(Principal(role)) / CRL_FILE).exists()], now)
        return missing

    @_exclusive
    def issue(self, principals: Iterable[Principal], hosts: Sequence[str], now: datetime) -> None:
        """Issue new certificates for the principals, replacing their current ones.

        Args:
            hosts: Host names and addresses of the servers. If empty, the current ones are kept.

        Raises:
            NoAuthority, AuthorityExpired: There is no valid authority to sign the certificates.
        """
        authority, known = self._read_authority(now, self._current), self.holders()
        wanted = dict.fromkeys(principals, hosts)
        for principal, places in ({_NATS: ()} | wanted).items():
            previous = known.get(principal)
            reached = places or (previous.hosts if previous else ())
            if principal == _NATS:
                reached = tuple(dict.fromkeys((*reached, *LOOPBACK_HOSTS)))
            generation = previous.generation if previous else secrets.token_hex(4)
            issued = issue(authority, principal, reached, now, generation=generation)
            self._record_serial(principal, read_certificate(issued.certificate).serial)
            self._write_trust_bundles((principal,))
            if principal.role in SERVERS and principal in wanted:
                self._issue_for_members(principal, reached, now)
            write_private(self.of(principal), {KEY: issued.key, CERTIFICATE: issued.certificate})
        self._write_permissions()

    def _issue_for_members(self, server: Principal, hosts: Sequence[str], now: datetime) -> None:
        """Issue the certificate that the members of etcd, or of NATS, show to each other.

        A member has full access, so no client's certificate may come from the same authority.
        """
        place = self._members / str(server)
        if not place.exists() or expiry((place / CERTIFICATE).read_bytes()) <= now:
            shutil.rmtree(place, ignore_errors=True)
            self._make_authority(place, now)
        authority = self._read_authority(now, place)
        issued = issue(authority, server, hosts, now, is_peer=True)
        files = {CA_FILE: authority.certificate, KEY: issued.key, CERTIFICATE: issued.certificate}
        write_private(self.of(server), {MEMBERS_PREFIX + name: data for name, data in files.items()})

    @_exclusive
    def rotate(self, now: datetime) -> list[Principal]:
        """Issue a new certificate for every principal, and return the principals."""
        principals = list(self.holders())
        self.issue(principals, (), now)
        return principals

    def find_signer(self, holder: CertInfo) -> IssuedCert | None:
        """Return the authority that signed a certificate, or None if it was retired."""
        for place in (self._current, self._next, self._previous, self._members / holder.principal.role):
            if (place / KEY).exists() and key_id(signer := (place / CERTIFICATE).read_bytes()) == holder.authority:
                return IssuedCert(signer, (place / KEY).read_bytes())
        return None

    def record_renewal(self, renewed: CertInfo) -> None:
        """Record the serial number of a renewed certificate durably."""
        self._record_serial(renewed.principal, renewed.serial)
        sync_files([self._issued])

    @_exclusive
    def revoke(self, principals: Iterable[Principal], now: datetime) -> None:
        """Revoke all certificates that were ever issued to the principals.

        Principals that every cluster needs get a new certificate immediately. For the others, call
        :meth:`issue`.

        Raises:
            NotRevocable: A principal is NATS or etcd, or never had a certificate.
        """
        wanted, known = dict.fromkeys(principals), self.holders()
        issued = [line.split() for line in self._issued.read_text().splitlines()] if self._issued.exists() else []
        serials = {known[principal].serial for principal in wanted if principal in known}
        for principal in wanted:
            if principal.role in SERVERS:
                raise NotRevocable(
                    principal,
                    "clients do not check server certificates for revocation; "
                    "replace the CA with 'cilia pki rotate --authority'",
                )
            found = {int(serial, 16) for serial, name in issued if name == str(principal)}
            if not found and principal not in known:
                raise NotRevocable(principal, "no certificate was ever issued for this name")
            serials |= found
        are_peers = all(principal.role is Role.PEER for principal in wanted)
        self._revoke(serials, (Role.MESH,) if are_peers else _CRL_SERVERS, now)  # a new list restarts etcd
        for principal in wanted:
            shutil.rmtree(self.peers_path / str(principal), ignore_errors=True)
            for name in (CERTIFICATE, KEY):  # the directory stays: containers have it mounted
                (self.of(principal) / name).unlink(missing_ok=True)
        if not are_peers:
            self.issue([principal for principal in wanted if principal in BASE_PRINCIPALS], (), now)

    def is_trusted_by(self, credentials: Path) -> bool:
        """Return True if a credentials directory trusts this directory's current authority."""
        ours = self._current / CERTIFICATE
        return ours.exists() and ours.read_bytes() in (credentials / CA_FILE).read_bytes()

    def peers(self) -> dict[Principal, CertInfo]:
        """Return the latest certificate that was issued to each remote cluster."""
        return read_holders(self.peers_path)

    @contextmanager
    def issue_to_peer(self, name: str, now: datetime) -> Iterator[PeerCredentials]:
        """Yield new credentials for a remote cluster, which the block must deliver.

        The private key is not stored. The newest authority signs, even if it is only prepared, so
        that the credentials stay valid after the rotation.

        Raises:
            NoAuthority, AuthorityExpired: There is no valid authority to sign the certificate.
        """
        principal = Principal(Role.PEER, name)
        issued = issue(self._read_authority(now, self._newest_authority()), principal, (), now)
        self._record_serial(principal, read_certificate(issued.certificate).serial)
        yield PeerCredentials(self._trust_bundle().decode(), issued.certificate.decode(), issued.key.decode())
        with self.lock():
            write_private(self.peers_path / str(principal), {CERTIFICATE: issued.certificate})

    def outdated_peers(self) -> list[Principal]:
        """Return the remote clusters whose certificate is not signed by the newest authority."""
        newest = self._newest_authority() / CERTIFICATE
        return [each for each, holder in self.peers().items() if holder.authority != key_id(newest.read_bytes())]

    @_exclusive
    def prepare_authority(self, now: datetime) -> None:
        """Create the next authority, and add it to the trusted authorities of every principal."""
        if self._previous.exists():
            raise WrongPhase("prepare", "the previous CA is still trusted; run the step 'retire' first")
        if not self._next.exists():
            self._make_authority(self._next, now)
        self._write_trust_bundles(self.holders())
        if expiry((self._current / CERTIFICATE).read_bytes()) > now:
            self.rotate(now)  # a new certificate shows that its process has received the new ca.crt

    @_exclusive
    def switch_authority(self, now: datetime) -> list[Principal]:
        """Make the next authority current, and reissue all certificates. Return the principals."""
        if self._next.exists():
            if self._current.exists():  # it is missing if an earlier attempt was interrupted here
                self._current.rename(self._previous)
            self._next.rename(self._current)
        elif not self._previous.exists():
            raise WrongPhase("switch", "there is no new CA to switch to; run the step 'prepare' first")
        return self.rotate(now)

    @_exclusive
    def retire_authority(self, now: datetime) -> None:
        """Remove the previous authority from the trusted authorities of every principal."""
        if not self._previous.exists():
            raise WrongPhase("retire", "there is no previous CA to retire")
        current = key_id((self._current / CERTIFICATE).read_bytes())
        left = [str(principal) for principal, holder in self.holders().items() if holder.authority != current]
        if left:
            raise WrongPhase(
                "retire",
                f"the previous CA signed the certificates of {', '.join(left)}; run the step 'switch' to renew them",
            )
        (self._previous / KEY).unlink(missing_ok=True)  # the directory is removed last, so that a retry works
        self._write_trust_bundles(self.holders())
        self.rotate(now)
        shutil.rmtree(self._previous)

    def _make_authority(self, place: Path, now: datetime) -> None:
        made = make_authority(f"cilia {self.cluster} {now:%Y-%m-%dT%H:%M:%SZ}", now)
        draft = place.with_name(f"{place.name}.new")
        shutil.rmtree(draft, ignore_errors=True)
        write_private(draft, {KEY: made.key, CERTIFICATE: made.certificate})
        draft.rename(place)  # atomic, so that an interrupted attempt leaves no partial authority

    def _newest_authority(self) -> Path:
        return self._next if self._next.exists() else self._current

    def _read_authority(self, now: datetime, place: Path) -> IssuedCert:
        try:
            found = IssuedCert((place / CERTIFICATE).read_bytes(), (place / KEY).read_bytes())
        except FileNotFoundError:
            raise NoAuthority(self.path) from None
        if (end := expiry(found.certificate)) <= now:
            raise AuthorityExpired(f"{end:%Y-%m-%d}")
        return found

    def _trust_bundle(self) -> bytes:
        present = (self._current, self._next, self._previous)
        return b"".join((each / CERTIFICATE).read_bytes() for each in present if (each / KEY).exists())

    def _write_trust_bundles(self, principals: Iterable[Principal]) -> None:
        """Write all trusted authorities to each principal's ``ca.crt``, unless it is up to date."""
        trusted = self._trust_bundle()
        for principal in principals:
            file = self.of(principal) / CA_FILE
            if not file.exists() or file.read_bytes() != trusted:
                write_private(self.of(principal), {CA_FILE: trusted})

    def _copy_secrets_key(self) -> None:
        """Copy the key for secrets to its holders. A new key is made only if no copy is left.

        Raises:
            BadInput: The key file is damaged. The copies stay as they are.
        """
        places = (self.path / "authority", *(self.of(Principal(role)) for role in KEY_HOLDERS))
        files = [each / SECRETS_KEY for each in places]
        content = next((file.read_bytes() for file in files if read_keys(file)), None) or make_key()
        for file in files:
            if not file.exists() or file.read_bytes() != content:
                write_private(file.parent, {SECRETS_KEY: content})
                sync_files([file])  # unlike a certificate, it cannot be made again

    def _record_serial(self, principal: Principal, serial: int) -> None:
        """Record a certificate's serial number before its use, so that it can always be revoked."""
        with open(os.open(self._issued, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "a") as file:
            file.write(f"{serial:x} {principal}\n")

    def _revoke(self, serials: Iterable[int], servers: Iterable[Role], now: datetime) -> None:
        lists = (self.of(Principal(role)) / CRL_FILE for role in _CRL_SERVERS)
        revoked = set(serials).union(*(read_revoked(each.read_bytes()) for each in lists if each.exists()))
        for role in servers:
            write_private(
                self.of(Principal(role)), {CRL_FILE: revoke(self._read_authority(now, self._current), revoked, now)}
            )

    def _write_permissions(self) -> None:
        if self._check_format() != FORMAT_VERSION:
            write_private(self._format.parent, {FORMAT_FILE: b"%d\n" % FORMAT_VERSION})
        generations = {principal: holder.generation for principal, holder in self.holders().items()}
        config = nats_config(self.of(_NATS), self._subjects, generations)
        write_private(
            self.of(_NATS), {NATS_CONFIG: json.dumps(config, indent=1, ensure_ascii=False).encode()}
        )  # NATS has no \u


def nats_config(credentials: Path, subjects: Subjects, generations: Mapping[Principal, str]) -> Mapping[str, object]:
    """Return nats-server's settings: mutual TLS, and the permissions that certificates give."""
    tls = {
        "cert_file": str(credentials / CERTIFICATE),
        "key_file": str(credentials / KEY),
        "ca_file": str(credentials / CA_FILE),
        "verify_and_map": True,
        "handshake_first": True,
        "timeout": HANDSHAKE_SECONDS,
    }
    allowed = {subject_of(each, generation): on_the_bus(subjects, each) for each, generation in generations.items()}
    users = [
        {"user": subject, "permissions": permissions.settings()}
        for subject, permissions in allowed.items()
        if permissions is not None
    ]
    return {"tls": tls, "authorization": {"users": users}}


def read_principals(names: Iterable[str]) -> list[Principal]:
    """Parse the names of principals.

    Raises:
        BadPrincipal: A name is not valid.
    """
    found = []
    for name in names:
        try:
            found.append(read_principal(name))
        except ValueError as error:
            raise BadPrincipal(name, str(error)) from None
    return found
