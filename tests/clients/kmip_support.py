"""A KMIP client that can send anything. The numbers of tags and enumerations are PyKMIP's."""

import contextlib
import datetime
import enum
import itertools
import os
import pathlib
import signal
import socket
import ssl
import sys

from kmip.core import enums
from kmip.pie.client import ProxyKmipClient
from processes import Process
from support import TIMEOUT_SECONDS, accepts_connections, run, wait_until

STRUCTURE, INTEGER, LONG, BIG, ENUMERATION, BOOLEAN, TEXT, BYTES, DATE, INTERVAL = range(1, 11)
AES, NUMBERS = enums.CryptographicAlgorithm.AES, itertools.count()


def item(tag, kind, value):
    return tag.to_bytes(3) + bytes([kind]) + len(value).to_bytes(4) + value + bytes(-len(value) % 8)


def encode(**fields):
    """A dictionary is a structure, a list repeats its field, and None leaves it out."""
    pairs = [(name, it) for name, value in fields.items() for it in (value if isinstance(value, list) else [value])]
    return b"".join(item(enums.Tags[name.upper()].value, *typed(it)) for name, it in pairs if it is not None)


def typed(value):
    match value:
        case dict():
            return STRUCTURE, encode(**value)
        case enum.Enum():
            return ENUMERATION, value.value.to_bytes(4)
        case bool():
            return BOOLEAN, value.to_bytes(8)
        case int():
            return INTEGER, value.to_bytes(4, signed=True)
        case str():
            return TEXT, value.encode()
        case datetime.datetime():
            return DATE, int(value.timestamp()).to_bytes(8)
    return BYTES, value


def split(data):
    """Yields the tag, the type and the bytes of each item."""
    while data:
        length = int.from_bytes(data[4:8])
        yield int.from_bytes(data[:3]), data[3], data[8 : 8 + length]
        data = data[8 + length + -length % 8 :]


class Fields(dict):
    """Has a list for each name. An attribute of that name is its only element."""

    def __init__(self, data):
        readers = {STRUCTURE: Fields, TEXT: bytes.decode, BYTES: bytes}
        for tag, kind, value in split(data):
            self.setdefault(enums.Tags(tag).name.lower(), []).append(readers.get(kind, int.from_bytes)(value))

    def __getattr__(self, name):
        [value] = self[name]
        return value


class RefusedError(Exception):
    """Its text begins with the Result Reason."""


def attributes(**values):
    """In a name, `_` stands for a space, and `x_` for `x-`."""
    names = {it: it.replace("_", "-") if it.startswith("x_") else it.replace("_", " ").title() for it in values}
    return [{"attribute_name": names[name], "attribute_value": value} for name, value in values.items()]


def name(text):
    return {"name_value": text, "name_type": enums.NameType.UNINTERPRETED_TEXT_STRING}


def request(*batch, minor=4, major=1, **header):
    """Each element of the batch is an operation's name and its payload."""
    items = [
        {"operation": enums.Operation[it.upper()], "unique_batch_item_id": bytes([at]), "request_payload": payload}
        for at, (it, payload) in enumerate(batch)
    ]
    version = {"protocol_version_major": major, "protocol_version_minor": minor}
    header = {"protocol_version": version, **header, "batch_count": len(batch)}
    return encode(request_message={"request_header": header, "batch_item": items})


def result(answer):
    if answer.result_status:
        raise RefusedError(f"{enums.ResultReason(answer.result_reason).name}: {answer.result_message}")
    return answer.response_payload


class Connection:
    """One connection with the files of `keyward kmip client add`."""

    def __init__(self, endpoint, directory, authority=None, tls=ssl.TLSVersion.TLSv1_3):
        context = ssl.create_default_context(cafile=authority or directory / "ca.pem")
        context.load_cert_chain(directory / "client.pem", directory / "client.key")
        context.maximum_version = tls
        host, port = endpoint.split(":")
        plain = socket.create_connection((host, int(port)), timeout=TIMEOUT_SECONDS)
        self.socket = context.wrap_socket(plain, server_hostname=host)

    def exchange(self, message):
        self.socket.sendall(message)
        data = self.socket.recv(1 << 20)
        if not data:
            raise ConnectionError("the server has closed the connection")
        length = 8 + int.from_bytes(data[4:8])
        assert len(data) == length or length > 8192, "Ceph fails if a response has several TLS records"
        while len(data) < length:
            data += self.socket.recv(1 << 20)
        return data

    def send(self, message):
        """Returns the items of the response's batch."""
        return Fields(self.exchange(message)).response_message["batch_item"]

    def __call__(self, operation, object_id=None, minor=4, **payload):
        [answer] = self.send(request((operation, {"unique_identifier": object_id, **payload}), minor=minor))
        return result(answer)

    def create(self, **more):
        template = {"attribute": attributes(cryptographic_algorithm=AES, cryptographic_length=256, **more)}
        return self("create", object_type=enums.ObjectType.SYMMETRIC_KEY, template_attribute=template).unique_identifier

    def register(self, content, **more):
        block = {"key_format_type": enums.KeyFormatType.OPAQUE, "key_value": {"key_material": content}}
        return self(
            "register",
            object_type=enums.ObjectType.SECRET_DATA,
            template_attribute={"attribute": attributes(**more)},
            secret_data={"secret_data_type": enums.SecretDataType.SEED, "key_block": block},
        ).unique_identifier

    def content(self, object_id):
        found = self("get", object_id)
        [managed] = found.get("secret_data") or found["symmetric_key"]
        return managed.key_block.key_value.key_material

    def locate(self, **values):
        return self("locate", attribute=attributes(**values)).get("unique_identifier", [])

    def attributes(self, object_id, **options):
        found = self("get_attributes", object_id, **options).get("attribute", [])
        return {it.attribute_name: it.attribute_value for it in found}

    def revoke(self, object_id, code="SUPERSEDED"):
        self("revoke", object_id, revocation_reason={"revocation_reason_code": enums.RevocationReasonCode[code]})


class Client:
    """A new client of a key. Without one, it gets a new key."""

    def __init__(self, site, key=None, directory=None):
        self.site, self.key, self.name = site, key or site("key create")["KeyId"], f"client-{next(NUMBERS)}"
        self.directory = (directory or site.regions.data) / self.name
        self.arn = site(f"kmip client add {self.name} --key-id {self.key} --out {self.directory}")["Arn"]
        self.endpoint = site.env["KEYWARD_KMIP_ENDPOINT"]
        self.certificate, self.private_key, self.authority = (
            str(self.directory / it) for it in ["client.pem", "client.key", "ca.pem"]
        )

    def connect(self, endpoint=None, **options):
        return Connection(endpoint or self.endpoint, self.directory, **options)

    def pykmip(self, endpoint=None):
        host, port = (endpoint or self.endpoint).split(":")
        files = self.certificate, self.private_key, self.authority
        return ProxyKmipClient(host, int(port), *files, ssl_version="PROTOCOL_TLS", config_file="/dev/null")

    def replicate_to(self, other):
        """Takes the steps of the manual, and returns the endpoint of the other Region."""
        self.site(f"key replicate {self.key} {other.region}")
        wait_until(lambda: other.works(f"key encrypt {self.key}"))
        out = self.directory / other.region
        other(f"kmip client add {self.name}-2 --key-id {self.key} --certificate {self.certificate} --out {out}")
        with (self.directory / "ca.pem").open("a") as both:
            both.write((out / "ca.pem").read_text())
        return other.env["KEYWARD_KMIP_ENDPOINT"]

    def keyward(self, command, **options):
        return self.site(f"kmip {command} --key-id {self.key}", **options)


def kill_all(site):
    """Kills all nodes, as a power failure would, and waits until they serve again."""
    before = run("pgrep", "-f", f"dev node --config {site.regions.data}/").split()
    site.regions.fault("kill", site.region)
    wait_until(lambda: not any(os.path.exists(f"/proc/{it}") for it in before))
    wait_until(lambda: all(site.regions.is_listening(site.region, at + 1) for at in range(len(before))))
    wait_until(lambda: site.works("key list"))


@contextlib.contextmanager
def pykmip_server(directory, port, clients_authority):
    """Runs PyKMIP's server, whose certificate is `server.pem` in the directory."""
    key, certificate = directory / "server.key", directory / "server.pem"
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run("openssl", "req", "-x509", *curve, "-subj", "/CN=old", *extensions, "-keyout", key, "-out", certificate)
    (directory / "policies").mkdir()
    (directory / "server.conf").write_text(
        f"[server]\nhostname=127.0.0.1\nport={port}\ncertificate_path={certificate}\nkey_path={key}\n"
        f"ca_path={clients_authority}\nauth_suite=TLS1.2\ntls_cipher_suites=ECDHE-ECDSA-AES256-GCM-SHA384\n"
        f"policy_path={directory}/policies\ndatabase_path={directory}/kmip.db\n"
    )
    command = [pathlib.Path(sys.executable).with_name("pykmip-server"), "-f", "server.conf", "-l", directory / "log"]
    with Process(command, directory / "output", cwd=directory, start_new_session=True) as process:
        try:
            process.wait_until(lambda: accepts_connections(port))
            yield process
        finally:
            # It has child processes.
            os.killpg(process.pid, signal.SIGKILL)
