"""The procedures of docs/operate/kubernetes.md, under a real kubelet."""

import contextlib
import json
import os
import pathlib
import re
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import boto3
import botocore.config
import pytest
from kubernetes_node import Cluster, eventually, port_forward
from kubernetes_support import Namespace
from programs import program
from support import ACCOUNT, REGION, ROOT, run

CHART, PAGE = ROOT / "deploy/helm/keyward", ROOT / "docs/operate/kubernetes.md"
NODES = ["keyward-0", "keyward-1", "keyward-2"]
VALUES = f"region={REGION},drainSeconds=3,resources.requests.cpu=100m"
pytestmark = [pytest.mark.integration, pytest.mark.skipif(os.geteuid() != 0, reason="the kubelet needs root")]


@pytest.fixture(scope="module")
def cluster(binary, module_directory):
    with contextlib.ExitStack() as stack:
        yield Cluster(pathlib.Path(binary).parent, module_directory("cluster"), stack)


class Operator:
    """Has a shell with the programs of the page, and an application that calls the Service."""

    def __init__(self, binary, namespace, directory):
        self.namespace, self.directory, self.blobs = namespace, directory, []
        (directory / "deploy").symlink_to(ROOT / "deploy")
        commands = {name: f"{program(name)} -n {namespace.name}" for name in ["kubectl", "helm"]} | {"keyward": binary}
        self.functions = "".join(f'{name}() {{ command {command} "$@"; }}\n' for name, command in commands.items())
        self.variables = {"PATH": os.environ["PATH"], "KEYWARD_ENDPOINTS": "localhost:7100", **namespace.variables}

    def shell(self, script):
        return run("bash", "-ec", f"umask 077\n{self.functions}{script}", cwd=self.directory, env=self.variables)

    def keyward(self, arguments):
        with port_forward(self.namespace, NODES[0], 7100):
            return json.loads(self.shell(f"keyward --output json {arguments}"))

    def paste(self, title, changes=("", "")):
        block = re.search(f"^## {title}\n.*?^```sh\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)[1]
        return self.shell(block.replace(*changes))

    def claim(self, options=""):
        (self.directory / "certificate.pem").unlink(missing_ok=True)
        self.keyward(f"cluster claim --secret-file bootstrap.secret --key operator.key --out . {options}")
        files = {"CA": "ca.pem", "OPERATOR_CERT": "certificate.pem", "OPERATOR_KEY": "operator.key"}
        self.variables |= {f"KEYWARD_{name}": file for name, file in files.items()}

    def wait_healthy(self):
        self.shell("kubectl rollout status statefulset/keyward")
        return eventually(lambda: self.keyward("cluster status --check --voters 3"))

    def start_application(self):
        arn = f"arn:aws:iam::{ACCOUNT}:user/app"
        self.keyward(f"principal create {arn} --kind administrator --kind user --out app")
        key = self.keyward(f"access-key create {arn}")
        self.kms = boto3.Session(key["AccessKeyId"], key["SecretAccessKey"], region_name=REGION).client(
            "kms",
            endpoint_url=f"https://keyward.{self.namespace.name}.svc.cluster.local",
            verify=str(self.directory / "ca.pem"),
            config=botocore.config.Config(proxies={}, connect_timeout=5),
        )
        self.use_new_key()

    def use_new_key(self):
        key = eventually(self.kms.create_key)["KeyMetadata"]["KeyId"]
        self.blobs.append(self.kms.encrypt(KeyId=key, Plaintext=b"kept")["CiphertextBlob"])

    def decrypt_all(self):
        assert {self.kms.decrypt(CiphertextBlob=blob)["Plaintext"] for blob in self.blobs} == {b"kept"}


@pytest.fixture
def operator(binary, cluster, tmp_path, monkeypatch):
    resolve, namespace = socket.getaddrinfo, Namespace(cluster.plane)
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *rest: resolve(cluster.names.get(host, host), *rest))
    yield Operator(binary, namespace, tmp_path)
    print(namespace.kubectl("get", "pods,events"))
    print(namespace.kubectl("logs", "--prefix", "--all-containers", "--ignore-errors", "-lapp.kubernetes.io/name"))
    namespace.kubectl("delete", "namespace", namespace.name, "--wait=false")


def test_the_rendered_chart_is_applied_again_and_gets_a_new_image_under_load(operator):
    def apply(tag=""):
        values = (
            f"{VALUES},keysMayBeLost=true,bootstrap.existingSecret=prepared,backup.keySecret=prepared,image.tag={tag}"
        )
        rendered = f"helm template keyward {CHART} --skip-tests --set {values} --set-file recoveryKey=recovery.key.pub"
        operator.shell(f"{rendered} | kubectl apply --filename -; kubectl rollout status statefulset/keyward")
        pods = {operator.namespace.pod(name)["metadata"]["uid"] for name in NODES}
        return pods, operator.namespace.get("secrets")["items"]

    operator.shell("keyward cluster prepare .")
    files = "--from-file={bootstrap.secret,operator.pub,backup.pub,backup.key}"
    operator.shell(f"kubectl create secret generic prepared {files}")
    pods, secrets = apply()
    operator.claim()
    operator.start_application()
    assert apply() == (pods, secrets)

    with ThreadPoolExecutor() as pool:
        update = pool.submit(apply, "latest")
        while not update.done():
            operator.decrypt_all()
            time.sleep(0.1)
    assert pods.isdisjoint(update.result()[0]) and update.result()[1] == secrets
    operator.wait_healthy()
    operator.use_new_key()


def test_a_volume_a_majority_and_all_volumes_are_lost(operator):
    def lose(*pods):
        def is_replaced():
            assert before.isdisjoint(uids())

        def uids():
            return {operator.namespace.pod(pod)["metadata"]["uid"] for pod in pods}

        before, names = uids(), " ".join(f"pvc/data-{pod} pvc/audit-{pod} pod/{pod}" for pod in pods)
        # kubectl can wait without end if the StatefulSet creates an object of the same name meanwhile.
        operator.shell(f"kubectl delete --wait=false {names}")
        eventually(is_replaced)
        operator.shell("kubectl wait statefulset/keyward --timeout=5m '--for=jsonpath={.status.availableReplicas}=0'")

    operator.shell("keyward recovery-key create recovery.key")
    values = f"--set {VALUES},keysMayBeLost=true,auditStorage.size=1Gi --set-file recoveryKey=recovery.key.pub"
    operator.shell(f"helm install keyward {CHART} --wait {values}")
    for secret, name in ("bootstrap", "bootstrap.secret"), ("operator", "operator.key"):
        (operator.directory / name).touch(0o600)
        (operator.directory / name).write_bytes(operator.namespace.secret(f"keyward-{secret}")[name])
    operator.claim("--recovery-key recovery.key")
    operator.shell(f"helm upgrade keyward {CHART} --reuse-values --set bootstrap.found=false; helm test keyward")
    operator.start_application()

    # A certificate that the Region no longer accepts, as if it had expired.
    arn = f"arn:aws:iam::{ACCOUNT}:user/operator"
    serial = operator.shell("openssl x509 -in certificate.pem -noout -serial").strip().removeprefix("serial=")
    operator.keyward(f"principal create {arn}2 --kind operator --out second")
    operator.keyward(f"principal revoke {arn} {serial}")
    with pytest.raises(AssertionError, match="no valid certificate"):
        operator.claim()
    for value in ["true", "false"]:
        operator.shell(f"helm upgrade keyward {CHART} --reuse-values --wait --set recoverOperator={value}")
        operator.claim()

    ids = {node["Address"].split(".")[0]: node["Node"] for node in operator.wait_healthy()["Nodes"]}
    operator.keyward(f"cluster transfer --to {ids[NODES[0]]}")
    with port_forward(operator.namespace, NODES[0], 7100):
        operator.paste("Replace a volume", ("node=3", f"node={ids[NODES[2]]}"))
    operator.wait_healthy()
    operator.keyward("cluster ca --out ca.pem")

    for lost, merge in (NODES[1:], NODES[0]), (NODES, ""):
        operator.use_new_key()
        lose(*lost)
        operator.paste("Restore", ("merge=keyward-0", f"merge={merge}"))
        eventually(lambda: operator.keyward("root unlock localhost:7100 --recovery-key recovery.key"))
        eventually(operator.claim)
        for pod in NODES[1:]:
            (operator.directory / pod).write_text(operator.keyward("cluster invite")["Token"])
        operator.shell("kubectl delete secret keyward-invitations")
        operator.shell("kubectl create secret generic keyward-invitations --from-file=keyward-{1,2}")
        operator.wait_healthy()
        operator.decrypt_all()
