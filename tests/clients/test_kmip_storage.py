"""Debian's Swift, Barbican and Ceph as KMIP clients, with the settings that docs/develop/kmip.md names."""

import configparser
import getpass
import http.client
import json
import os
import sysconfig
import uuid
from contextlib import ExitStack, closing, contextmanager

import boto3
import botocore.config
import botocore.exceptions
import pytest
from kmip_support import kill_all
from processes import Process
from support import ROOT, TIMEOUT_SECONDS, accepts_connections, run
from test_integrations import SECRET, offline, port  # noqa: F401
from test_kmip_programs import client, regions  # noqa: F401

pytestmark = pytest.mark.integration

UNPACKED = ROOT / "target/storage"
LIBRARIES = UNPACKED / "usr/lib" / sysconfig.get_config_var("MULTIARCH")
PLAINTEXT = SECRET.encode()

# Swift's own scripts can read swift.conf only from /etc.
SWIFT = """
import os, sys
from swift.common import utils, wsgi
utils.set_swift_dir(os.getcwd())
sys.exit(wsgi.run_wsgi(os.path.abspath(sys.argv[1] + ".conf"), sys.argv[1], verbose=True))
"""
RING_BUILDER = "import sys; from swift.cli.ringbuilder import main; main(['builder', *sys.argv[1:]])"

# The HTTP API without Keystone.
BARBICAN = """
import sys, wsgiref.simple_server
from barbican.api.app import create_main_app
from barbican.api.middleware.context import UnauthenticatedContextMiddleware
from paste.urlmap import URLMap
port, routes = int(sys.argv.pop()), URLMap()
routes["/v1"] = UnauthenticatedContextMiddleware(create_main_app({}))
wsgiref.simple_server.make_server("127.0.0.1", port, routes).serve_forever()
"""


class Debian:
    """Runs the programs that `deploy/setup.sh storage` has unpacked, in one directory."""

    def __init__(self, env, directory):
        assert (UNPACKED / "ready").exists(), "the programs are missing: run `make test-integrations`"
        self.directory = directory
        self.env = env | {
            "PATH": f"{UNPACKED}/usr/bin:/usr/bin:/bin",
            "LD_LIBRARY_PATH": f"{LIBRARIES}:{LIBRARIES}/ceph:{UNPACKED}/lib/{LIBRARIES.name}",
            "PYTHONPATH": f"{UNPACKED}/usr/lib/python3/dist-packages",
            # The packages come without bytecode, and each start would compile them again.
            "PYTHONDONTWRITEBYTECODE": "",
            "PYTHONPYCACHEPREFIX": f"{UNPACKED}/bytecode",
            "CEPH_CONF": f"{directory}/ceph.conf",
        }

    def configure(self, name, sections):
        config, path = configparser.ConfigParser(interpolation=None), self.directory / name
        config.read_dict(sections)
        path.parent.mkdir(exist_ok=True)
        with path.open("w") as file:
            config.write(file)

    def run(self, *command):
        return run(*map(str, command), env=self.env, cwd=self.directory)

    @contextmanager
    def serve(self, listens_on, *command):
        with Process(command, self.directory / f"{listens_on}.log", "a", env=self.env, cwd=self.directory) as process:
            process.wait_until(lambda: accepts_connections(listens_on))
            yield process


@pytest.fixture
def debian(offline, tmp_path):  # noqa: F811
    return Debian(offline, tmp_path)


def call(listens_on, method, path, body=None, headers=None):
    """Returns the status and the body of an HTTP response."""
    with closing(http.client.HTTPConnection("127.0.0.1", listens_on, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.read()


def pykmip_settings(client):  # noqa: F811
    host, kmip_port = client.endpoint.split(":")
    files = {"certfile": client.certificate, "keyfile": client.private_key, "ca_certs": client.authority}
    return {"host": host, "port": kmip_port, **files}


def test_swifts_encryption(client, debian, port, tmp_path):  # noqa: F811
    def configure(kind, listens_on, filters):
        defaults = {"bind_ip": "127.0.0.1", "bind_port": listens_on, "user": getpass.getuser(), "workers": 0}
        defaults |= {"swift_dir": tmp_path, "devices": tmp_path / "devices", "mount_check": False}
        defaults |= {"fallocate_reserve": 0, "log_udp_host": "127.0.0.1", "log_udp_port": port}
        sections = {
            "DEFAULT": defaults,
            "pipeline:main": {"pipeline": " ".join([*filters, f"{kind}-server"])},
            f"app:{kind}-server": {"use": f"egg:swift#{kind}", "account_autocreate": True},
        }
        for name, settings in filters.items():
            sections[f"filter:{name}"] = {"use": f"egg:swift#{name}", **settings}
        debian.configure(f"{kind}-server.conf", sections)
        return "python3", "-c", SWIFT, f"{kind}-server"

    debian.configure("swift.conf", {"swift-hash": {"swift_hash_path_suffix": "test"}})
    (tmp_path / "devices/disk").mkdir(parents=True)
    keymaster = {"key_id": client.keyward("create --name swift")["ObjectId"], **pykmip_settings(client)}
    proxy = configure("proxy", port, {"kmip_keymaster": keymaster, "encryption": {}})
    with ExitStack() as stack:
        for at, kind in enumerate(["account", "container", "object"], port + 1):
            for step in ["create 4 1 0", f"add r1z1-127.0.0.1:{at}/disk 1", "rebalance"]:
                debian.run("python3", "-c", RING_BUILDER, f"{kind}.builder", *step.split())
            stack.enter_context(debian.serve(at, *configure(kind, at, {})))
        with debian.serve(port, *proxy):
            assert call(port, "PUT", "/v1/account/container")[0] == 201
            assert call(port, "PUT", "/v1/account/container/object", PLAINTEXT)[0] == 201
        [stored] = [it.read_bytes() for it in (tmp_path / "devices").rglob("*.data")]
        assert len(stored) == len(PLAINTEXT) and stored != PLAINTEXT
        kill_all(client.site)
        with debian.serve(port, *proxy):
            assert call(port, "GET", "/v1/account/container/object") == (200, PLAINTEXT)
    # The proxy gets the key only when it starts.
    client.site(f"key disable {client.key}")
    with Process(proxy, tmp_path / "refused.log", env=debian.env, cwd=tmp_path) as process:
        process.wait_exit(1)
        assert "is disabled" in process.output()


def test_barbicans_secret_store(client, debian, port, tmp_path):  # noqa: F811
    def read(reference):
        return call(port, "GET", f"{reference.removeprefix(url)}/payload", headers=headers | {"Accept": "*/*"})

    def create(collection, **fields):
        status, body = call(port, "POST", f"/v1/{collection}", json.dumps(fields), headers)
        assert status in (201, 202), process.output()
        [reference] = json.loads(body).values()
        return reference

    def order(kind, **meta):
        found = json.loads(call(port, "GET", create("orders", type=kind, meta=meta), headers=headers)[1])
        assert found["status"] == "ACTIVE", process.output()
        return found

    url, headers = f"http://127.0.0.1:{port}", {"X-Project-Id": "test", "Content-Type": "application/json"}
    database = tmp_path / "barbican.db"
    os.chmod(client.private_key, 0o400)
    config = {
        "DEFAULT": {"host_href": url, "sql_connection": f"sqlite:///{database}", "db_auto_create": True},
        "secretstore": {"enabled_secretstore_plugins": "kmip_plugin"},
        "kmip_plugin": pykmip_settings(client),
    }
    debian.configure(".barbican/barbican.conf", config)
    with debian.serve(port, "python3", "-c", BARBICAN, port) as process:
        secrets = [
            create("secrets", secret_type=it, payload=SECRET, payload_content_type="text/plain")
            for it in ["opaque", "passphrase"]
        ]
        generated = order("key", algorithm="aes", bit_length=256)["secret_ref"]
        status, key = read(generated)
        assert (status, len(key)) == (200, 32)
        assert PLAINTEXT not in database.read_bytes() and len(client.connect().locate()) == 3
        kill_all(client.site)
        assert [read(it) for it in [*secrets, generated]] == [(200, PLAINTEXT), (200, PLAINTEXT), (200, key)]
        assert call(port, "DELETE", secrets.pop().removeprefix(url), headers=headers)[0] == 204
        assert len(client.connect().locate()) == 2
        client.site(f"key disable {client.key}")
        assert read(secrets[0])[0] == 500 and "is disabled" in process.output()


@contextmanager
def ceph_cluster(debian, first_port, gateway):
    """One monitor, and one OSD that keeps its objects in memory."""
    directory, cluster, osd = debian.directory, uuid.uuid4(), uuid.uuid4()
    monitor = f"[v2:127.0.0.1:{first_port}]"
    settings = {
        "fsid": cluster,
        "mon_host": monitor,
        **dict.fromkeys(["public_addr", "cluster_addr"], "127.0.0.1"),
        "ms_bind_port_min": first_port + 1,
        "ms_bind_port_max": first_port + 50,
        **{f"auth_{it}_required": "none" for it in ["cluster", "service", "client"]},
        # The default mode needs authentication.
        "ms_mon_client_mode": "crc",
        **dict.fromkeys(["run_dir", "crash_dir", "rgw_data"], directory),
        **dict.fromkeys(["admin_socket", "log_file", "mon_cluster_log_file"], '""'),
        "keyring": directory / "keyring",
        "mon_data": directory / "mon",
        "mon_data_avail_crit": 0,
        "osd_data": directory / "osd",
        "osd_objectstore": "memstore",
        "osd_crush_chooseleaf_type": 0,
        "osd_pool_default_size": 1,
        "osd_pool_default_pg_num": 1,
        "plugin_dir": LIBRARIES / "ceph",
        "erasure_code_dir": LIBRARIES / "ceph/erasure-code",
        "osd_class_dir": LIBRARIES / "rados-classes",
    }
    debian.configure("ceph.conf", {"global": settings | gateway})
    (directory / "osd").mkdir()
    debian.run("monmaptool", "--create", "--fsid", cluster, "--addv", "a", monitor, "monmap")
    debian.run("ceph-mon", "--id", "a", "--mkfs", "--monmap", "monmap")
    with debian.serve(first_port, "ceph-mon", "-d", "--id", "a", "--public-addr", f"v2:127.0.0.1:{first_port}"):
        debian.run("python3", UNPACKED / "usr/bin/ceph", "osd", "new", osd)
        debian.run("ceph-osd", "--id", 0, "--mkfs", "--osd-uuid", osd)
        with debian.serve(first_port + 1, "ceph-osd", "-d", "--id", 0):
            yield


def test_cephs_gateway(client, debian, port):  # noqa: F811
    def read():
        return s3.get_object(Bucket="bucket", Key="object")["Body"].read()

    client.keyward("create --name ceph")
    settings = {
        "rgw_frontends": f"beast endpoint=127.0.0.1:{port}",
        "rgw_crypt_require_ssl": "false",
        "rgw_crypt_s3_kms_backend": "kmip",
        "rgw_crypt_kmip_addr": client.endpoint,
        "rgw_crypt_kmip_ca_path": client.authority,
        "rgw_crypt_kmip_client_cert": client.certificate,
        "rgw_crypt_kmip_client_key": client.private_key,
    }
    config = botocore.config.Config(retries={"total_max_attempts": 1}, request_checksum_calculation="when_required")
    user = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    s3 = boto3.client("s3", "us-east-1", endpoint_url=f"http://127.0.0.1:{port}", config=config, **user)
    with ceph_cluster(debian, port + 1, settings):
        debian.run(
            "radosgw-admin", "user", "create", "--uid=test", "--display-name=test", "--access-key=test", "--secret=test"
        )
        with debian.serve(port, "radosgw", "-d"):
            s3.create_bucket(Bucket="bucket")
            s3.put_object(
                Bucket="bucket", Key="object", Body=PLAINTEXT, ServerSideEncryption="aws:kms", SSEKMSKeyId="ceph"
            )
        pool = "rados", "--pool", "default.rgw.buckets.data"
        debian.run(*pool, "get", debian.run(*pool, "ls").strip(), "stored")
        stored = (debian.directory / "stored").read_bytes()
        assert len(stored) == len(PLAINTEXT) and stored != PLAINTEXT
        kill_all(client.site)
        # A gateway that kept running would use its dead connection until it has been idle for a while.
        with debian.serve(port, "radosgw", "-d"):
            assert read() == PLAINTEXT
            client.site(f"key disable {client.key}")
            with pytest.raises(botocore.exceptions.ClientError, match="InvalidArgument"):
                read()
            # Ceph reports every failure like that, so show that the key's state was the cause.
            client.site(f"key enable {client.key}")
            assert read() == PLAINTEXT
