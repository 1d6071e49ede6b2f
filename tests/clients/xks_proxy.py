"""An XKS proxy on loopback, written from the specification of the API. It misbehaves on request.

    with XksProxy() as proxy, Regions(binary, *dev_options()) as regions:
        store = kms.create_custom_key_store(CustomKeyStoreName="a", **proxy.store_parameters())
        kms.create_key(Origin="EXTERNAL_KEY_STORE", CustomKeyStoreId=..., XksKeyId=proxy.add_key())

All proxies of a process have certificates of one authority, so a Region trusts those that start later.
"""

import base64
import contextlib
import dataclasses
import datetime
import functools
import hashlib
import hmac
import ipaddress
import json
import re
import secrets
import socket
import socketserver
import ssl
import tempfile
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, Literal, Self

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cryptography import x509
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

SERVICE = "kms-xks-proxy"
PATH = "/kms/xks/v1"
STATUSES = {
    "ValidationException": 400,
    "InvalidCiphertextException": 400,
    "InvalidKeyUsageException": 400,
    "InvalidStateException": 400,
    "AuthenticationFailedException": 401,
    "AccessDeniedException": 403,
    "KeyNotFoundException": 404,
    "InvalidUriPathException": 404,
    "ThrottlingException": 429,
    "InternalException": 500,
    "UnsupportedOperationException": 501,
    "DependencyTimeoutException": 503,
}
AUTHORIZATION = re.compile(
    r"AWS4-HMAC-SHA256 Credential=(\w+)/\d{8}/([\w-]+)/([\w-]+)/aws4_request, ?"
    r"SignedHeaders=([\w;-]+), ?Signature=([0-9a-f]{64})"
)

# down: closes each connection. slow: never responds. drip: a body that never ends, byte by byte. endless: the same, as
# fast as it is read. oversized: valid JSON of 1 MiB. truncated: half of the announced body. html: status 200 with HTML.
# not_http: no status line. redirect: status 307, to `redirect_to`. stale: closes a connection when it
# is used again.
Mode = Literal[
    "ok", "stale", "down", "slow", "drip", "endless", "oversized", "truncated", "html", "not_http", "redirect"
]
Json = dict[str, Any]


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


class Authority:
    """A certificate authority. Its files last as long as it does."""

    def __init__(self) -> None:
        self._directory = tempfile.TemporaryDirectory()
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = f"test CA {secrets.token_hex(4)}"
        signs_certificates = x509.KeyUsage(False, False, False, False, False, True, False, False, False)
        own = self._builder(self._name, self._key, 30).add_extension(signs_certificates, critical=True)
        self.file = self._write(self._sign(own))

    def _builder(self, subject: str, key: ec.EllipticCurvePrivateKey, days: int) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(x509.Name.from_rfc4514_string(f"CN={subject}"))
            .issuer_name(x509.Name.from_rfc4514_string(f"CN={self._name}"))
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=30))
            .not_valid_after(now + datetime.timedelta(days=days))
            .add_extension(x509.BasicConstraints(ca=key is self._key, path_length=None), critical=True)
        )

    def _sign(self, builder: x509.CertificateBuilder) -> bytes:
        return builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    def _write(self, pem: bytes) -> Path:
        path = Path(self._directory.name) / f"{secrets.token_hex(8)}.pem"
        path.touch(mode=0o600)
        path.write_bytes(pem)
        return path

    def issue(self, name: str = "localhost", address: str | None = None, days: int = 30) -> Path:
        """Returns a file with a private key and its certificate. With negative `days`, it has expired."""
        key = ec.generate_private_key(ec.SECP256R1())
        names: list[x509.GeneralName] = [x509.DNSName(name)]
        names += [x509.IPAddress(ipaddress.ip_address(address))] if address else []
        builder = self._builder(name, key, days).add_extension(x509.SubjectAlternativeName(names), critical=False)
        form = serialization.PrivateFormat.PKCS8
        private = key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())
        return self._write(private + self._sign(builder))


@functools.cache
def authority() -> Authority:
    return Authority()


def dev_options(timeout_ms: int = 10_000) -> list[str]:
    """Returns the options with which `keyward dev up` calls these proxies. The timeout suits a busy machine."""
    trust = ["--xks-ca-file", str(authority().file)]
    return ["--allow-xks-proxies", "127.0.0.1", *trust, "--xks-timeout-ms", str(timeout_ms)]


@dataclasses.dataclass
class ExternalKey:
    material: bytes = dataclasses.field(default_factory=lambda: secrets.token_bytes(32))
    spec: str = "AES_256"
    usage: tuple[str, ...] = ("ENCRYPT", "DECRYPT")
    status: str = "ENABLED"


@dataclasses.dataclass
class Request:
    """A request as it arrived. `action` is health, metadata, encrypt or decrypt; empty if the path is wrong."""

    path: str
    headers: dict[str, str]
    body: bytes
    action: str = ""
    key: str = ""
    # Empty unless the signature is valid.
    access_key_id: str = ""
    region: str = ""
    client_name: str = ""

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class ProxyError(Exception):
    """Becomes the response with this `errorName`."""


class XksProxy:
    """Serves the API over HTTPS on a free port. A context manager."""

    def __init__(self, path: str = PATH, host: str = "127.0.0.1") -> None:
        assert ipaddress.IPv4Address(host).is_loopback
        self.path, self.host = path, host
        self.keys: dict[str, ExternalKey] = {}
        self.credentials: dict[str, str] = {}
        self.credential = self.add_credential()
        self.iv_bytes, self.metadata = 12, b"v1"
        self.requests: list[Request] = []
        self.connections = 0

        # The faults. `heal` ends them.
        self.mode: Mode = "ok"
        self.error: str | None = None  # The errorName of every response.
        self.change: Callable[[Json], Json] | None = None  # Alters each successful response.
        self.only: str | None = None  # The one action that has the faults. `down` spares none.
        self.redirect_to = ""

        self.lock = threading.Lock()
        self.sockets: set[socket.socket] = set()
        self.healed = threading.Event()
        self.use_certificate()
        self._server = Server((host, 0), Handler)
        self._server.proxy = self
        self.port: int = self._server.server_address[1]
        self.endpoint = f"https://{host}:{self.port}"
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()
        self.healed.set()
        self.close_connections()

    def store_parameters(self) -> Json:
        """Returns the parameters of CreateCustomKeyStore, but for the name."""
        return {
            "CustomKeyStoreType": "EXTERNAL_KEY_STORE",
            "XksProxyConnectivity": "PUBLIC_ENDPOINT",
            "XksProxyUriEndpoint": self.endpoint,
            "XksProxyUriPath": self.path,
            "XksProxyAuthenticationCredential": self.credential,
        }

    def add_credential(self) -> dict[str, str]:
        """Accepts one more credential, and returns it as XksProxyAuthenticationCredential."""
        key_id, secret = base64.b32encode(secrets.token_bytes(15)).decode(), encode(secrets.token_bytes(33))
        self.credentials[key_id] = secret
        return {"AccessKeyId": key_id, "RawSecretAccessKey": secret}

    def add_key(self, key_id: str = "", **attributes: Any) -> str:
        key_id = key_id or f"key-{secrets.token_hex(6)}"
        self.keys[key_id] = ExternalKey(**attributes)
        return key_id

    def use_certificate(self, identity: Path | None = None, clients_of: Authority | None = None) -> None:
        """Changes the settings of TLS, and closes all connections. Without arguments, they are the usual ones."""
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(identity or authority().issue(address=self.host))
        if clients_of:
            tls.verify_mode = ssl.CERT_REQUIRED
            tls.load_verify_locations(clients_of.file)
        self.tls = tls
        self.close_connections()

    def close_connections(self) -> None:
        with self.lock:
            for connection in self.sockets:
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    def heal(self) -> None:
        self.mode, self.error, self.change, self.only = "ok", None, None, None
        healed, self.healed = self.healed, threading.Event()
        healed.set()

    def calls(self, action: str) -> list[Request]:
        return [request for request in self.requests if request.action == action]

    def route(self, request: Request) -> None:
        rest = r"/(?:health|keys/([\w.-]{1,128})/(metadata|encrypt|decrypt))"
        if found := re.fullmatch(re.escape(self.path) + rest, request.path):
            request.key, request.action = found[1] or "", found[2] or "health"

    def authenticate(self, request: Request) -> None:
        found = AUTHORIZATION.fullmatch(request.headers.get("authorization", ""))
        if not found:
            return
        key_id, region, service, names, signature = found.groups()
        secret, signed = self.credentials.get(key_id), set(names.split(";"))
        if not secret or service != SERVICE or not {"host", "x-amz-date"} <= signed <= set(request.headers):
            return
        headers = {name: request.headers[name] for name in signed}
        sent = AWSRequest("POST", f"https://{headers['host']}{request.path}", headers, request.body)
        sent.context["timestamp"] = headers["x-amz-date"]
        signer = SigV4Auth(Credentials(key_id, secret), SERVICE, region)
        expected = signer.signature(signer.string_to_sign(sent, signer.canonical_request(sent)), sent)
        age = datetime.datetime.now(datetime.UTC) - datetime.datetime.fromisoformat(headers["x-amz-date"])
        if hmac.compare_digest(expected, signature) and abs(age) < datetime.timedelta(minutes=5):
            request.access_key_id, request.region = key_id, region

    def answer(self, request: Request) -> Json:
        """Returns the correct response."""
        if not request.action:
            raise ProxyError("InvalidUriPathException")
        if not request.access_key_id:
            raise ProxyError("AuthenticationFailedException")
        required = {"kmsRequestId", "kmsOperation"}
        required |= {"awsPrincipalArn"} if request.key else set()
        required |= {"kmsKeyArn"} if request.action in ("encrypt", "decrypt") else set()
        body = request.json
        given = {name for name, value in body["requestMetadata"].items() if value}
        if request.headers.get("content-type") != "application/json" or not required <= given:
            raise ProxyError("ValidationException")
        if request.action == "health":
            vendors = {"xksProxyVendor": "Keyward", "xksProxyModel": "test", "ekmVendor": "Keyward"}
            fleet = [{"id": "1", "model": "memory", "healthStatus": "ACTIVE"}]
            return vendors | {"xksProxyFleetSize": 1, "ekmFleetDetails": fleet}
        if not (key := self.keys.get(request.key)):
            raise ProxyError("KeyNotFoundException")
        if request.action == "metadata":
            return {"keySpec": key.spec, "keyUsage": key.usage, "keyStatus": key.status}
        if key.status != "ENABLED":
            raise ProxyError("InvalidStateException")
        if request.action.upper() not in key.usage:
            raise ProxyError("InvalidKeyUsageException")
        if body["encryptionAlgorithm"] != "AES_GCM":
            raise ProxyError("ValidationException")
        return self._encrypt(key, body) if request.action == "encrypt" else self._decrypt(key, body)

    def _encrypt(self, key: ExternalKey, body: Json) -> Json:
        aad, iv = member(body, "additionalAuthenticatedData", 8192), secrets.token_bytes(self.iv_bytes)
        sealed = AESGCM(key.material).encrypt(iv, member(body, "plaintext", 4300), bound(aad, self.metadata))
        parts = {"initializationVector": iv, "ciphertext": sealed[:-16], "authenticationTag": sealed[-16:]}
        if self.metadata:
            parts["ciphertextMetadata"] = self.metadata
        if body.get("ciphertextDataIntegrityValueAlgorithm") == "SHA_256":
            parts["ciphertextDataIntegrityValue"] = hashlib.sha256(aad + self.metadata + iv + sealed).digest()
        return {name: encode(value) for name, value in parts.items()}

    def _decrypt(self, key: ExternalKey, body: Json) -> Json:
        aad = bound(member(body, "additionalAuthenticatedData", 8192), member(body, "ciphertextMetadata", 20))
        sealed = member(body, "ciphertext", 4300) + member(body, "authenticationTag", 16)
        try:
            plaintext = AESGCM(key.material).decrypt(member(body, "initializationVector", 16), sealed, aad)
        except InvalidTag:
            raise ProxyError("InvalidCiphertextException") from None
        return {"plaintext": encode(plaintext)}


def member(body: Json, name: str, bytes_max: int) -> bytes:
    value = base64.b64decode(body.get(name, ""), validate=True)
    if len(value) > bytes_max:
        raise ProxyError("ValidationException")
    return value


def bound(aad: bytes, metadata: bytes) -> bytes:
    """Returns what the key manager authenticates."""
    return len(aad).to_bytes(2, "big") + aad + bytes([len(metadata)]) + metadata


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 256
    proxy: XksProxy

    def finish_request(self, request: Any, client_address: Any) -> None:
        proxy = self.proxy
        # TLS takes over the descriptor, so `close_connections` gets another one.
        with request.dup() as handle:
            with proxy.lock:
                proxy.connections += 1
                proxy.sockets.add(handle)
            with contextlib.suppress(OSError):
                if proxy.mode != "down":
                    with proxy.tls.wrap_socket(request, server_side=True) as stream:
                        Handler(stream, client_address, self)
            with proxy.lock:
                proxy.sockets.remove(handle)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server
    is_used = False

    def log_message(self, *_: Any, **__: Any) -> None:
        pass

    def do_POST(self) -> None:
        proxy = self.server.proxy
        healed = proxy.healed
        headers = {name.lower(): value for name, value in self.headers.items()}
        request = Request(self.path, headers, self.rfile.read(int(headers["content-length"])))
        if certificate := self.connection.getpeercert():
            request.client_name = certificate["subject"][0][0][1]
        proxy.route(request)
        proxy.authenticate(request)
        proxy.requests.append(request)
        is_faulty = proxy.only in (None, request.action)
        mode, error, change = (proxy.mode, proxy.error, proxy.change) if is_faulty else ("ok", None, None)
        try:
            if error:
                raise ProxyError(error)
            status, response = 200, proxy.answer(request)
            response = change(response) if change else response
        except ProxyError as raised:
            # A careless proxy quotes what it knows. The client must not pass that on.
            message = f"rejected {headers.get('authorization')} {' '.join(proxy.credentials.values())}"[:500]
            status, response = STATUSES[str(raised)], {"errorName": str(raised), "errorMessage": message}
        self.respond("down" if proxy.mode == "down" else mode, status, json.dumps(response).encode(), healed)

    def respond(self, mode: Mode, status: int, body: bytes, healed: threading.Event) -> None:
        def head(status: int, header: str) -> bytes:
            return f"HTTP/1.1 {status} \r\ncontent-type: application/json\r\n{header}\r\n\r\n".encode()

        mode = "down" if mode == "stale" and self.is_used else mode
        self.is_used = True
        self.close_connection = mode in ("down", "slow", "drip", "endless", "truncated", "not_http")
        body = {"oversized": body + b" " * (1 << 20), "html": b"<html>Please log in</html>"}.get(mode, body)
        length = f"content-length: {len(body)}"
        match mode:
            case "down":
                pass
            case "slow":
                healed.wait()
            case "drip" | "endless":
                self.wfile.write(head(status, "transfer-encoding: chunked"))
                size, pause = (1, 0.02) if mode == "drip" else (4096, 0)
                while not healed.wait(pause):
                    self.wfile.write(b"%x\r\n%s\r\n" % (size, b" " * size))
            case "truncated":
                self.wfile.write(head(status, length) + body[: len(body) // 2])
            case "not_http":
                self.wfile.write(b"220 mail server ready\r\n")
            case "redirect":
                location = self.server.proxy.redirect_to + self.path
                self.wfile.write(head(307, f"location: {location}\r\n{length}") + body)
            case _:
                self.wfile.write(head(status, length) + body)
