"""What outgoing connections trust, and their HTTP proxy (docs/reference/outgoing-connections.md)."""

import base64
import contextlib
import glob
import os
import select
import socket
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import test_web_identity_fetch
from backup_support import Job
from mock_s3 import mock_s3
from support import REGION, Regions, run
from test_web_identity_fetch import NO_KEYS, OK

new_issuer, register = test_web_identity_fetch.new_issuer, test_web_identity_fetch.register
P521 = "-newkey ec -pkeyopt ec_paramgen_curve:P-521"


class Tunnel(BaseHTTPRequestHandler):
    def do_CONNECT(self):
        self.server.targets.append(self.path)
        is_known = self.headers["Proxy-Authorization"] == f"Basic {base64.b64encode(b'user:p@ss').decode()}"
        self.send_response(200 if is_known else 407)
        self.end_headers()
        if is_known:
            # Every name is this machine.
            with socket.create_connection(("127.0.0.1", int(self.path.split(":")[-1]))) as server:
                self.relay({server: self.connection, self.connection: server})

    def relay(self, other):
        with contextlib.suppress(OSError):
            while data := (ready := select.select(other, [], [])[0][0]).recv(65536):
                other[ready].sendall(data)


@pytest.fixture(scope="module")
def proxy():
    with ThreadingHTTPServer(("127.0.0.1", 0), Tunnel) as server:
        server.targets, server.url = [], f"http://user:p%40ss@127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def regions(binary, proxy):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("KEYWARD_HTTPS_PROXY", proxy.url)
        with Regions(binary, "--allow-issuers", "127.0.0.1", names=[REGION]) as started:
            patch.undo()
            yield started


def self_signed(path, options, when="+0"):
    """Returns a server's TLS with a new certificate of plain OpenSSL."""
    clock = ["env", f"LD_PRELOAD={glob.glob('/usr/lib/*/faketime/libfaketime.so.1')[0]}", f"FAKETIME={when}"]
    run(*clock, "openssl", "req", "-x509", "-nodes", *options.split(), "-keyout", f"{path}.key", "-out", path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(path, f"{path}.key")
    return tls


@pytest.mark.parametrize(
    ("options", "when", "outcome"),
    [
        ("-newkey rsa:2048 -subj /CN=127.0.0.1", "+0", OK),
        (f"{P521} -subj /CN=a -addext subjectAltName=IP:127.0.0.1", "+0", OK),
        (f"{P521} -subj /CN=another", "+0", NO_KEYS),
        (f"{P521} -subj /CN=127.0.0.1 -addext subjectAltName=DNS:another", "+0", NO_KEYS),
        (f"{P521} -subj /CN=127.0.0.1 -addext extendedKeyUsage=clientAuth", "+0", NO_KEYS),
        (f"{P521} -subj /CN=127.0.0.1 -addext keyUsage=keyCertSign", "+0", NO_KEYS),
        (f"{P521} -subj /CN=127.0.0.1", "-1y", NO_KEYS),
    ],
)
def test_a_self_signed_issuer_needs_its_name_purpose_and_dates(register, new_issuer, options, when, outcome):
    issuer = new_issuer()
    issuer.tls = self_signed(issuer.ca_file, options, when)
    assert register(issuer).outcome() == outcome


def test_a_namesake_of_a_self_signed_issuer_is_not_trusted(register, new_issuer, tmp_path):
    issuer = new_issuer()
    for path in [issuer.ca_file, tmp_path / "namesake"]:
        issuer.tls = self_signed(path, f"{P521} -subj /CN=127.0.0.1")
    assert register(issuer).outcome() == NO_KEYS and not issuer.requests


def test_the_proxy_gets_only_allowed_addresses(register, new_issuer, proxy):
    issuer, forbidden = new_issuer(), new_issuer("127.0.0.2")
    issuer.discovery["jwks_uri"] = issuer.discovery["jwks_uri"].replace("127.0.0.1", "localhost")
    proxy.targets.clear()
    assert (register(issuer).outcome(), register(forbidden).outcome()) == (OK, NO_KEYS)
    assert proxy.targets == [f"127.0.0.1:{issuer.port}"] * 2


def test_a_backup_job_uses_the_proxy_and_never_goes_around_it(regions, proxy, tmp_path):
    job = Job(regions, tmp_path)
    job.env |= {"KEYWARD_BACKUP_STORE": "s3://bucket/eu/", "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}
    with mock_s3(self_signed(tmp_path / "s3.pem", f"{P521} -subj /CN=localhost")) as store:
        target = f"localhost:{store.server_port}"
        job.env |= {"KEYWARD_BACKUP_S3_ENDPOINT": f"https://{target}", "SSL_CERT_FILE": str(tmp_path / "s3.pem")}
        for url, status in [(proxy.url.replace("p%40ss", "hunter2"), 1), ("socks5://user:hunter2@127.0.0.1:1", 2)]:
            output = job.fails("list", status=status, KEYWARD_HTTPS_PROXY=url)
            assert "KEYWARD_HTTPS_PROXY" in output and "hunter2" not in output and not store.headers
        proxy.targets.clear()
        job("list", HTTPS_PROXY=proxy.url)
        job("list", KEYWARD_HTTPS_PROXY=proxy.url, KEYWARD_NO_PROXY="localhost")
        assert not proxy.targets
        assert job("run", KEYWARD_HTTPS_PROXY=proxy.url)["Snapshot"].startswith("s3://")
        assert set(proxy.targets) == {target}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount")
def test_a_backup_job_keeps_the_systems_authorities_beside_ssl_cert_file(regions, tmp_path):
    job, system = Job(regions, tmp_path), tmp_path / "s3.pem"
    job.env |= {"KEYWARD_BACKUP_STORE": "s3://bucket/eu/", "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}
    self_signed(tmp_path / "other.pem", f"{P521} -subj /CN=another")
    with mock_s3(self_signed(system, f"{P521} -subj /CN=localhost")) as store:
        job.env["KEYWARD_BACKUP_S3_ENDPOINT"] = f"https://localhost:{store.server_port}"
        script = f"mount --bind {system} /etc/ssl/certs/ca-certificates.crt && {regions.binary} backup list"
        for named in ["other.pem", "missing.pem"]:
            run("unshare", "--mount", "sh", "-c", script, env=job.variables(SSL_CERT_FILE=str(tmp_path / named)))
        assert store.headers


def test_a_directory_of_authorities_counts_once_it_is_hashed(regions, tmp_path):
    job, directory = Job(regions, tmp_path), tmp_path / "certs"
    directory.mkdir()
    job.env |= {"KEYWARD_BACKUP_STORE": "s3://bucket/eu/", "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}
    with mock_s3(self_signed(directory / "s3.pem", f"{P521} -subj /CN=localhost")) as store:
        job.env["KEYWARD_BACKUP_S3_ENDPOINT"] = f"https://localhost:{store.server_port}"
        job.env["SSL_CERT_DIR"] = f"{tmp_path / 'missing'}:{directory}"
        assert "certificate" in job.fails("list", status=1) and not store.headers
        run("openssl", "rehash", directory)
        job("list")
        assert store.headers
