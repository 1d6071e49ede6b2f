"""An OpenID Connect issuer on loopback, with its own CA. It mints any token, and misbehaves on request."""

import base64
import datetime
import gzip
import hmac
import ipaddress
import json
import secrets
import socket
import socketserver
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, Literal, Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

DISCOVERY = "/.well-known/openid-configuration"
KEYS = "/keys"
AUDIENCE = "sts.amazonaws.com"

# slow: never answers. drip: a body that never ends, byte by byte. huge: the same, as fast as it is read.
# down: closes each connection before the handshake. error: status 500. garbage: status 200 with HTML.
# gzip: a small body that unpacks to 64 MiB.
Mode = Literal["ok", "slow", "drip", "huge", "redirect", "error", "down", "garbage", "gzip"]

CURVES: dict[str, ec.EllipticCurve] = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}
HASHES: dict[str, hashes.HashAlgorithm] = {"256": hashes.SHA256(), "384": hashes.SHA384(), "512": hashes.SHA512()}


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def number(value: int, size: int = 0) -> str:
    return base64url(value.to_bytes(size or (value.bit_length() + 7) // 8, "big"))


def compact(members: dict[str, Any]) -> bytes:
    return json.dumps({name: value for name, value in members.items() if value is not None}).encode()


class Key:
    """A signing key for RS256, RS384, RS512, ES256, ES384 or ES512."""

    def __init__(self, alg: str = "RS256", kid: str | None = None, bits: int = 2048) -> None:
        self.alg = alg
        self.kid = kid or secrets.token_hex(8)
        self.private: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey = (
            ec.generate_private_key(CURVES[alg]) if alg in CURVES else rsa.generate_private_key(65537, bits)
        )

    def jwk(self) -> dict[str, str]:
        common = {"kid": self.kid, "alg": self.alg, "use": "sig"}
        if isinstance(self.private, rsa.RSAPrivateKey):
            public = self.private.public_key().public_numbers()
            return common | {"kty": "RSA", "n": number(public.n), "e": number(public.e)}
        point, bits = self.private.public_key().public_numbers(), self.private.key_size
        size = (bits + 7) // 8
        return common | {"kty": "EC", "crv": f"P-{bits}", "x": number(point.x, size), "y": number(point.y, size)}

    def sign(self, header: bytes, payload: bytes, alg: str | None = None) -> str:
        """Returns a token. With `none` it has no signature; with HS256, the secret is the public key in PEM."""
        message = f"{base64url(header)}.{base64url(payload)}"
        return f"{message}.{base64url(self._signature(message.encode(), alg or self.alg))}"

    def _signature(self, message: bytes, alg: str) -> bytes:
        if alg.lower() == "none":
            return b""
        if alg.startswith("HS"):
            form = serialization.PublicFormat.SubjectPublicKeyInfo
            secret = self.private.public_key().public_bytes(serialization.Encoding.PEM, form)
            return hmac.digest(secret, message, f"sha{alg[2:]}")
        digest = HASHES.get(alg[2:], hashes.SHA256())
        if isinstance(self.private, rsa.RSAPrivateKey):
            return self.private.sign(message, padding.PKCS1v15(), digest)
        size = (self.private.key_size + 7) // 8
        parts = decode_dss_signature(self.private.sign(message, ec.ECDSA(digest)))
        return b"".join(part.to_bytes(size, "big") for part in parts)


def certificates(host: str) -> tuple[bytes, bytes]:
    """Returns a new CA's certificate, and a key and certificate for `host` and for localhost, in PEM."""
    ca_key, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    ca_name = f"test CA {secrets.token_hex(4)}"
    now = datetime.datetime.now(datetime.UTC)

    def builder(subject: str, of: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder()
            .subject_name(x509.Name.from_rfc4514_string(f"CN={subject}"))
            .issuer_name(x509.Name.from_rfc4514_string(f"CN={ca_name}"))
            .public_key(of.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=1))
            .not_valid_after(now + datetime.timedelta(days=30))
            .add_extension(x509.BasicConstraints(ca=of is ca_key, path_length=None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(of.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
        )

    signs_certificates = x509.KeyUsage(False, False, False, False, False, True, False, False, False)
    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(host)), x509.DNSName("localhost")])
    ca = builder(ca_name, ca_key).add_extension(signs_certificates, critical=True).sign(ca_key, hashes.SHA256())
    leaf = builder("issuer", key).add_extension(names, critical=False).sign(ca_key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return ca.public_bytes(pem), private + leaf.public_bytes(pem)


class Issuer:
    """Serves a discovery document and a key set over HTTPS, on a free port of a loopback address."""

    def __init__(self, directory: Path, host: str = "127.0.0.1", path: str = "") -> None:
        assert ipaddress.IPv4Address(host).is_loopback
        self.mode: Mode = "ok"
        self.only: str | None = None  # DISCOVERY or KEYS: the mode spares the other. `down` spares neither.
        self.redirect_to: str | None = None  # By default, a redirect leads to itself.
        self.body: bytes | None = None  # Served instead of the key set.
        self.keys = [Key()]  # All are published, and the last one signs.
        self.requests: list[str] = []
        self.connections = 0
        self.closed = threading.Event()
        self.path = path.removesuffix("/")

        self._server = Server((host, 0), Handler)
        self._server.issuer = self
        self.port: int = self._server.server_address[1]
        self.name = f"{host}:{self.port}{path}"
        self.url = f"https://{self.name}"
        self.discovery: dict[str, Any] = {"issuer": self.url, "jwks_uri": self.url.removesuffix("/") + KEYS}

        ca, identity = certificates(host)
        directory.mkdir(parents=True, exist_ok=True)
        self.ca_pem = ca.decode()
        self.ca_file = directory / f"issuer-{host}-{self.port}-ca.pem"
        self.ca_file.write_bytes(ca)
        identity_file = directory / f"issuer-{host}-{self.port}.pem"
        identity_file.write_bytes(identity)
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(identity_file)
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.closed.set()
        self._server.shutdown()
        self._server.server_close()

    def provider_arn(self, account: str) -> str:
        return f"arn:aws:iam::{account}:oidc-provider/{self.name}"

    def jwks(self) -> str:
        return json.dumps({"keys": [key.jwk() for key in self.keys]})

    def rotate(self, alg: str = "RS256", keep: bool = False) -> Key:
        """Publishes a new key, which signs from now on. The others are withdrawn, unless `keep` is set."""
        self.keys = [*(self.keys if keep else []), Key(alg)]
        return self.keys[-1]

    def count(self, document: str) -> int:
        """Returns how often DISCOVERY or KEYS was requested."""
        return self.requests.count(self.path + document)

    def token(
        self,
        sub: Any = "workload",
        aud: Any = AUDIENCE,
        key: Key | None = None,
        header: dict[str, Any] | None = None,
        **claims: Any,
    ) -> str:
        """Returns a token that is valid for an hour. A claim or a member of the header that is None is left out."""
        key, now = key or self.keys[-1], int(time.time())
        header = {"alg": key.alg, "kid": key.kid} | (header or {})
        payload = {"iss": self.url, "sub": sub, "aud": aud, "iat": now, "exp": now + 3600} | claims
        return key.sign(compact(header), compact(payload), header["alg"])


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128
    issuer: Issuer

    def verify_request(self, request: Any, client_address: Any) -> bool:
        self.issuer.connections += 1
        return self.issuer.mode != "down"

    def finish_request(self, request: Any, client_address: Any) -> None:
        request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        try:
            with self.issuer.tls.wrap_socket(request, server_side=True) as secured:
                super().finish_request(secured, client_address)
        except OSError:
            pass  # Clients are meant to refuse the certificate, or to give up.


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Server

    def do_GET(self) -> None:
        issuer = self.server.issuer
        issuer.requests.append(self.path)
        document = self.path.removeprefix(issuer.path)
        mode = issuer.mode if issuer.only in (None, document) else "ok"
        if mode == "slow":
            issuer.closed.wait()
            self.close_connection = True
        elif mode in ("drip", "huge"):
            self.begin(200, {"Content-Type": "application/json", "Transfer-Encoding": "chunked"})
            chunk, pause = (b" ", 0.1) if mode == "drip" else (b" " * 65536, 0)
            while not issuer.closed.wait(pause):
                self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))
        elif mode == "redirect":
            self.begin(302, {"Location": issuer.redirect_to or self.path, "Content-Length": "0"})
        elif mode in ("error", "garbage"):
            self.answer(500 if mode == "error" else 200, "text/html", b"<html>internal page</html>")
        elif mode == "gzip":
            # Compressing all 64 MiB here could outlast the node's timeout.
            body = gzip.compress(issuer.jwks().encode()) + gzip.compress(b" " * (1 << 18)) * 256
            self.begin(200, {"Content-Encoding": "gzip", "Content-Length": str(len(body))})
            self.wfile.write(body)
        elif document == DISCOVERY:
            self.answer(200, "application/json", json.dumps(issuer.discovery).encode())
        elif document == KEYS:
            self.answer(200, "application/jwk-set+json", issuer.jwks().encode() if issuer.body is None else issuer.body)
        else:
            self.answer(404, "text/plain", b"not found")

    def begin(self, status: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in (headers | {"Connection": "close"}).items():
            self.send_header(name, value)
        self.end_headers()

    def answer(self, status: int, kind: str, body: bytes) -> None:
        self.begin(status, {"Content-Type": kind, "Content-Length": str(len(body))})
        self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        pass
