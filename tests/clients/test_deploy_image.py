"""The image under runc, the Containerfile and the Compose file. They use the binaries beside that of `--keyward`."""

import json
import os
import pathlib
import re
import shutil
import sys
import tarfile

import pytest
from containers import Container, add_token, linked_namespaces
from programs import program
from support import ROOT, TIMEOUT_SECONDS, run, wait_until

pytestmark = pytest.mark.integration

USER = 65532
# Prints a new ciphertext, or decrypts that of its argument. It has only the variables that the container printed.
CLIENT = """
import boto3, sys
kms = boto3.client("kms")
if sys.argv[1:]:
    print(kms.decrypt(CiphertextBlob=bytes.fromhex(sys.argv[1]))["Plaintext"].decode())
else:
    print(kms.encrypt(KeyId=kms.create_key()["KeyMetadata"]["Arn"], Plaintext=b"secret")["CiphertextBlob"].hex())
"""
# Signs in as a browser does at a published port, and prints the list of keys.
BROWSER = """
import http.client, sys
def get(target, **headers):
    connection = http.client.HTTPConnection("192.0.2.2", 4600, timeout=60)
    connection.request("GET", target, headers={"Host": "localhost:32768", **headers})
    return connection.getresponse()
assert get("/keys").status == 403
print(get("/keys", Cookie=get(sys.argv[1]).headers["Set-Cookie"].split(";")[0]).read().decode())
"""
# Uses the keys of the examples' seed in both Regions, and breaks and resets them twice. Prints a ciphertext.
CHAOS = """
import boto3, json, pytest, sys, urllib.request
from botocore.config import Config
URL = "http://192.0.2.2:4599"
def post(route, **body):
    urllib.request.urlopen(f"{URL}/_keyward/{route}", json.dumps(body).encode())
def kms(region):
    return boto3.Session("any", "thing", None, region).client("kms", endpoint_url=URL, config=Config(proxies={}))
blob = kms("us-east-1").encrypt(KeyId="alias/orders", Plaintext=b"order")["CiphertextBlob"]
for other in [blob, *map(bytes.fromhex, sys.argv[1:])] * 2:
    assert kms("us-east-1").decrypt(CiphertextBlob=other)["Plaintext"] == b"order"
    kms("us-east-1").create_alias(AliasName="alias/new", TargetKeyId="11111111-2222-4333-8444-555555555555")
    post("rules/add", error="DisabledException")
    with pytest.raises(Exception, match="DisabledException"):
        kms("us-east-1").decrypt(CiphertextBlob=other)
    post("faults/down", target="us-east-1")
    assert kms("eu-west-1").decrypt(CiphertextBlob=other)["Plaintext"] == b"order"
    post("reset")
print(blob.hex())
"""
OBJECT = """
import boto3, sys
from botocore.config import Config
session = boto3.Session("test", "test", None, "us-east-1")
s3 = session.client("s3", endpoint_url="https://127.0.0.1:4599", verify=sys.argv[1], config=Config(proxies={}))
s3.create_bucket(Bucket="orders")
s3.put_object(Bucket="orders", Key="a", Body=b"order", ServerSideEncryption="aws:kms", SSEKMSKeyId="alias/orders")
assert s3.get_object(Bucket="orders", Key="a")["Body"].read() == b"order"
"""


@pytest.fixture(scope="module")
def out(binary, module_directory):
    out = module_directory("image")
    run(ROOT / "deploy/package/image.py", pathlib.Path(binary).parent, out)
    yield out
    shutil.rmtree(out)


@pytest.fixture(scope="module")
def bundle(out):
    run(program("umoci"), "unpack", "--image", f"{out}/image:latest", out / "bundle")
    return out / "bundle"


def configuration(transport_and_path):
    return json.loads(run(program("skopeo"), "inspect", "--config", "--raw", transport_and_path))["config"]


@pytest.fixture(scope="module")
def check(out):
    kind, *command = configuration(f"oci:{out}/image:latest")["Healthcheck"]["Test"]
    assert kind == "CMD"
    return command


@pytest.fixture
def volume(bundle, tmp_path):
    """A new volume, which an engine fills from the image."""
    run("cp", "-a", bundle / "rootfs/var/lib/keyward", tmp_path / "volume")
    return tmp_path / "volume"


def call_from(namespace, container, *arguments):
    lines = [line.split()[1:] for line in container.log.read_text().splitlines() if line.startswith("  export ")]
    variables = dict(word.split("=") for line in lines for word in line)
    assert variables["AWS_ENDPOINT_URL"] == "http://127.0.0.1:4599"
    variables["AWS_ENDPOINT_URL"] = "http://192.0.2.2:4599"
    command = ["ip", "netns", "exec", namespace, sys.executable, "-c", CLIENT, *arguments]
    return run(*command, env={**os.environ, **variables, "NO_PROXY": "*", "no_proxy": "*"}).strip()


def test_the_image_is_small_and_has_no_shell(out, bundle):
    assert all(archive.stat().st_size < 60_000_000 for archive in out.glob("*.tar"))
    root = bundle / "rootfs"
    assert sorted(path.name for path in root.glob("**/*bin/*")) == ["keyward", "keyward-s3"]
    assert (root / "etc/ssl/certs/ca-certificates.crt").read_text().count("BEGIN CERTIFICATE") > 50
    assert json.loads((bundle / "config.json").read_text())["process"]["user"]["uid"] == USER


def test_skopeo_reads_both_archives(out, tmp_path):
    [docker], [oci] = out.glob("*.docker.tar"), out.glob("*.oci.tar")
    for source in [f"docker-archive:{docker}:keyward:latest", f"oci-archive:{oci}"]:
        # A copy verifies every digest.
        run(program("skopeo"), "copy", source, f"dir:{tmp_path}/copy")
        assert configuration(source) == configuration(f"oci:{out}/image:latest")


def test_without_arguments_it_is_a_development_region_that_survives_restarts(bundle, check, volume, tmp_path):
    with linked_namespaces() as (outside, inside):
        with Container(bundle, tmp_path, volume, namespace=inside) as container:
            container.wait_healthy(check)
            printed = container.log.read_text()
            assert "WARNING: FOR DEVELOPMENT" in printed and "0.0.0.0:4599 has no TLS" in printed
            blob = call_from(outside, container)
            moved = container.execute("keyward", "dev", "clock", "advance", "8d", "--data", "/var/lib/keyward")
            assert moved.returncode == 0, moved.stderr
            assert container.stop() == 0
        # The first of these ends with SIGKILL.
        for _ in range(2):
            with Container(bundle, tmp_path, volume, namespace=inside) as container:
                container.wait_healthy(check)
                assert call_from(outside, container, blob) == "secret"


def test_it_runs_on_a_tmpfs_in_a_chosen_region(bundle, check, tmp_path):
    variables = ["KEYWARD_DEV_REGION=us-east-1", "KEYWARD_DEV_ACCOUNT=000000000000"]
    with (
        linked_namespaces() as (outside, inside),
        Container(bundle, tmp_path, "tmpfs", namespace=inside, variables=variables) as container,
    ):
        container.wait_healthy(check)
        assert "AWS_DEFAULT_REGION=us-east-1" in container.log.read_text()
        assert call_from(outside, container, call_from(outside, container)) == "secret"


def test_its_console_works_through_a_published_port(bundle, check, tmp_path):
    with linked_namespaces() as (outside, inside), Container(bundle, tmp_path, "tmpfs", namespace=inside) as container:
        container.wait_healthy(check)
        call_from(outside, container)
        [sign_in] = re.findall(r"http://127.0.0.1:4600(/sign-in\S+)", container.log.read_text())
        page = run("ip", "netns", "exec", outside, sys.executable, "-c", BROWSER, sign_in)
        assert re.search(r'href="/keys/[0-9a-f-]{36}"', page), page


def test_all_options_combine_and_a_fresh_container_opens_the_ciphertext_of_another(bundle, check, volume, tmp_path):
    shutil.copy(ROOT / "examples/chaos/seed.toml", bundle / "rootfs")
    options = ["SEED=/seed.toml", "REGIONS=us-east-1,eu-west-1", "ANY_CREDENTIALS=true", "CONTROL=true", "S3=true"]
    env, blobs = {**os.environ, "no_proxy": "*"}, []
    run("cp", "-a", volume, tmp_path / "other")
    for data, nodes in [(tmp_path / "other", 1), (volume, 3)]:
        variables = [f"KEYWARD_DEV_{option}" for option in [*options, f"NODES={nodes}"]]
        with (
            linked_namespaces() as (outside, inside),
            Container(bundle, tmp_path, data, namespace=inside, variables=variables) as container,
        ):
            container.wait_healthy(check)
            blobs.append(run("ip", "netns", "exec", outside, sys.executable, "-c", CHAOS, *blobs, env=env).strip())
            run("ip", "netns", "exec", inside, sys.executable, "-c", OBJECT, data / "s3/ca.pem")
            assert container.stop() == 0


def test_a_module_that_is_added_to_the_image_opens_the_root(bundle, volume, tmp_path):
    run("cp", "-a", bundle, own := tmp_path / "bundle")
    (volume / "etc").mkdir()
    (volume / "etc/keyward.toml").write_text(add_token(own / "rootfs", volume))
    run("chown", "-R", f"{USER}:{USER}", volume)
    files, variables = "/var/lib/keyward/etc", ["KEYWARD_HSM_ALLOW_UNLOCKED=true"]
    init = f"cluster init --keys-may-be-lost --operator-out {files} --config {files}/keyward.toml"
    with Container(own, tmp_path, volume, arguments=init.split(), variables=variables) as container:
        assert container.process.wait(TIMEOUT_SECONDS) == 0, container.log.read_text()
    caller = f"--endpoint 127.0.0.1:7100 --ca {files}/ca.pem --cert {files}/operator.pem --key {files}/operator.key"
    for _ in range(2):
        server = ["server", f"--config={files}/keyward.toml"]
        with Container(own, tmp_path, volume, arguments=server, variables=variables) as container:
            container.wait_healthy(roots := f"keyward root list {caller}".split())
            wait_until(lambda roots=roots: re.search(r"pkcs11:.* healthy", container.execute(*roots).stdout))
            assert container.stop() == 0


def test_it_says_what_it_needs_and_refuses_a_production_volume(bundle, volume, tmp_path):
    def ends(volume, **options):
        with Container(bundle, tmp_path, volume, **options) as container:
            return container.process.wait(TIMEOUT_SECONDS), container.log.read_text()

    status, printed = ends(None)
    assert status == 1 and "mount a volume or a tmpfs" in printed
    init = [
        "cluster",
        "init",
        "--keys-may-be-lost",
        "--root=file",
        "--operator-out=/var/lib/keyward/etc",
        "--address",
        "127.0.0.1:7100",
        "--config",
        "/var/lib/keyward/etc/keyward.toml",
    ]
    init += ["--data", "/var/lib/keyward/data"]
    status, printed = ends(volume, arguments=init, variables=["KEYWARD_HSM_ALLOW_UNLOCKED=true"])
    assert status == 0, printed
    before = sorted(volume.rglob("*"))
    status, printed = ends(volume)
    assert status == 2 and "belongs to a production node" in printed
    assert sorted(volume.rglob("*")) == before


def test_the_last_stage_of_the_containerfile_gives_the_same_image(binary, out, tmp_path):
    # The first stage needs a registry and half an hour, so a directory replaces it.
    run(ROOT / "deploy/package/image-root.sh", pathlib.Path(binary).parent, tmp_path / "build/image")
    (tmp_path / "context").mkdir()
    text = (ROOT / "Containerfile").read_text()
    (tmp_path / "context/Containerfile").write_text(text[text.index("FROM scratch") :])
    buildah = [program("buildah"), "--storage-driver=vfs", f"--root={tmp_path}/root", f"--runroot={tmp_path}/run"]
    options = ["--isolation=chroot", "--pull-never", "--format=docker", f"--build-context=build={tmp_path}/build"]
    run(*buildah, "bud", *options, "--tag=keyward", tmp_path / "context")
    run(*buildah, "push", "keyward", f"docker-archive:{tmp_path}/built.tar")
    built, packaged = configuration(f"docker-archive:{tmp_path}/built.tar"), configuration(f"oci:{out}/image:latest")
    for field in ["User", "Entrypoint", "Cmd", "Env", "ExposedPorts", "Volumes", "Healthcheck"]:
        assert built[field] == packaged[field], field

    def files(path):
        with tarfile.open(path) as archive:
            [layer] = json.load(archive.extractfile("manifest.json"))[0]["Layers"]
            with tarfile.open(fileobj=archive.extractfile(layer)) as inner:
                return {member.name: (member.size, member.mode & 0o7777) for member in inner}

    assert files(tmp_path / "built.tar") == files(next(out.glob("*.docker.tar")))
    shutil.rmtree(tmp_path)


def test_the_compose_file_publishes_only_on_loopback(out):
    printed = run(program("docker-compose"), "--file", ROOT / "compose.yaml", "config", "--format", "json")
    service = json.loads(printed)["services"]["keyward"]
    image = configuration(f"oci:{out}/image:latest")
    assert [(port["host_ip"], f"{port['target']}/tcp") for port in service["ports"]] == [
        ("127.0.0.1", port) for port in image["ExposedPorts"]
    ]
    assert [volume["target"] for volume in service["volumes"]] == list(image["Volumes"])
    assert service["read_only"] and (ROOT / service["build"]["dockerfile"]).exists()
