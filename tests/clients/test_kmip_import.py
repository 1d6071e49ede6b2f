"""`keyward kmip import` copies all objects, or fails (docs/develop/kmip.md, "Leave another KMIP server")."""

import contextlib
import socket
import ssl
import threading

import pytest
from history_support import Site
from kmip.core import enums
from kmip_support import Client, Fields, attributes, encode, name
from support import REGION, TIMEOUT_SECONDS, Regions, run

IDS = [f"old-{number}" for number in range(7)]


@pytest.fixture(scope="module")
def site(binary):
    with Regions(binary, "--kmip", names=[REGION]) as regions:
        yield Site(regions, REGION)


def respond(message, locate, minor, name_of):
    asked, version = message.batch_item, {"protocol_version_major": 1, "protocol_version_minor": minor}
    operation, payload = enums.Operation(asked.operation), asked.request_payload
    match operation.name:
        case "DISCOVER_VERSIONS":
            payload = {"protocol_version": version}
        case "LOCATE":
            payload = locate(payload.get("offset_items", [0])[0])
        case "GET_ATTRIBUTES":
            payload = {"attribute": attributes(name=name(name_of(payload.unique_identifier)))}
        case _:
            opaque = {"opaque_data_type": enums.OpaqueDataType.NONE, "opaque_data_value": b"content"}
            payload = {"object_type": enums.ObjectType.OPAQUE_DATA, "opaque_object": opaque}
    answer = {"operation": operation, "result_status": enums.ResultStatus.SUCCESS, "response_payload": payload}
    header = {"protocol_version": version, "batch_count": 1}
    return encode(response_message={"response_header": header, "batch_item": answer})


@contextlib.contextmanager
def importing(client, directory, locate, minor=4, name_of=str):
    """Yields the command for a server that takes one connection. `locate` returns its answer for an offset."""
    key, certificate = directory / "server.key", directory / "server.pem"
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run("openssl", "req", "-x509", *curve, "-subj", "/CN=old", *extensions, "-keyout", key, "-out", certificate)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)

    def serve():
        with contextlib.suppress(OSError), context.wrap_socket(listener.accept()[0], server_side=True) as connection:
            while data := connection.recv(1 << 16):
                connection.sendall(respond(Fields(data).request_message, locate, minor, name_of))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(TIMEOUT_SECONDS)
        threading.Thread(target=serve, daemon=True).start()
        source = f"--from 127.0.0.1:{listener.getsockname()[1]} --from-ca {certificate}"
        files = f"--from-cert {client.certificate} --from-key {client.private_key}"
        yield f"kmip import --key-id {client.key} {source} {files}"


def in_pages(offset):
    return {"unique_identifier": IDS[offset : offset + 3]}


def test_an_import_reads_all_pages(site, tmp_path):
    client = Client(site)
    with importing(client, tmp_path, in_pages) as command:
        site(command)
    assert client.connect().locate() == IDS


@pytest.mark.parametrize(
    ("locate", "minor", "why"),
    [
        (lambda _: {"located_items": 3, "unique_identifier": IDS[:3]}, 4, "ignores Offset Items"),
        (lambda offset: {"located_items": 7, "unique_identifier": IDS[offset:3]}, 4, "counts 7 objects"),
        (in_pages, 2, "before KMIP 1.3"),
    ],
)
def test_an_import_fails_if_the_server_may_have_more_than_it_lists(site, tmp_path, locate, minor, why):
    client = Client(site)
    with importing(client, tmp_path, locate, minor) as command:
        assert why in site.fails(command, status=1)
    assert client.connect().locate() == IDS[:3]


def test_a_count_replaces_the_proof_that_a_server_cannot_give(site, tmp_path):
    for count, works in [(8, False), (7, True)]:
        with importing(Client(site), tmp_path, lambda _: {"unique_identifier": IDS}) as command:
            assert site.works(f"{command} --count {count}") == works


def test_an_import_names_the_objects_whose_name_is_taken(site, tmp_path):
    client = Client(site)
    with importing(client, tmp_path, in_pages, name_of=lambda it: it.replace("6", "0")) as command:
        done = site.run(command, status=1)
    assert "object old-0 has the name" in done.stdout and client.connect().locate() == IDS[:6]
