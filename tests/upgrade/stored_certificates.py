"""Certificates that are valid both at the time of a fixture and at the time of a test."""

import datetime
import ipaddress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

Issuer = tuple[x509.Name, ec.EllipticCurvePrivateKey]


def write_certificate(prefix: Path, extension: x509.ExtensionType, issuer: Issuer | None = None) -> Issuer:
    """Writes PREFIX.pem and PREFIX.key. Without an issuer, the certificate is self-signed."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, prefix.name)])
    issuer_name, issuer_key = issuer or (name, key)
    certificate = (
        x509.CertificateBuilder(issuer_name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(datetime.datetime(2000, 1, 1))
        .not_valid_after(datetime.datetime(2200, 1, 1))
        .add_extension(extension, critical=False)
        .sign(issuer_key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    prefix.with_suffix(".pem").write_bytes(certificate.public_bytes(pem))
    prefix.with_suffix(".key").touch(0o600)
    prefix.with_suffix(".key").write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return name, key


def write_authority(prefix: Path) -> Issuer:
    return write_certificate(prefix, x509.BasicConstraints(ca=True, path_length=None))


def write_principal_certificate(prefix: Path, arn: str, issuer: Issuer) -> None:
    write_certificate(prefix, x509.SubjectAlternativeName([x509.UniformResourceIdentifier(arn)]), issuer)


def write_server_certificate(prefix: Path, address: str) -> None:
    write_certificate(prefix, x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))]))
