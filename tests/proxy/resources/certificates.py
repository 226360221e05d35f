"""A certificate authority, its secrets, and TLS contexts for clients and servers."""

import ssl
import tempfile
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from cilia.contracts.layer7 import SecretRef, TlsContext


def context(name, **items):
    return TlsContext(SecretRef("ns", name), **items)


def _alternative_name(name):
    if "://" in name:
        return x509.UniformResourceIdentifier(name)
    return x509.IPAddress(ip_address(name)) if name[0].isdigit() else x509.DNSName(name)


class Authority:
    def __init__(self):
        self._key = ec.generate_private_key(ec.SECP256R1())
        self.trust = {"ca.crt": self._sign("ca", self._key, x509.BasicConstraints(True, None), 1)}

    def issue(self, *names, key=None, days=1):
        key = key or ec.generate_private_key(ec.SECP256R1())
        alternatives = [_alternative_name(each) for each in names]
        return {
            "tls.crt": self._sign(names[0], key, x509.SubjectAlternativeName(alternatives), days),
            "tls.key": key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
        }

    def tls(self, protocol, secret=None):
        made = ssl.SSLContext(protocol)
        made.check_hostname = False
        made.load_verify_locations(cadata=self.trust["ca.crt"].decode())
        if secret:
            with tempfile.NamedTemporaryFile(buffering=0) as file:
                file.write(secret["tls.crt"] + secret["tls.key"])
                made.load_cert_chain(file.name)
        return made

    def _sign(self, name, key, extension, days):
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={each}") for each in ("ca", name))
        start, end = (datetime.now(UTC) + timedelta(days=each) for each in (-9, days))
        builder = x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number(), start, end)
        return builder.add_extension(extension, False).sign(self._key, hashes.SHA256()).public_bytes(Encoding.PEM)


CA = Authority()


def serving(*names):
    return CA.tls(ssl.PROTOCOL_TLS_SERVER, CA.issue(*names))


def handshake(connection, name, secret=None):
    return CA.tls(ssl.PROTOCOL_TLS_CLIENT, secret).wrap_socket(connection, server_hostname=name or None)
