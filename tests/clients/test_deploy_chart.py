"""The Helm chart (docs/operate/kubernetes.md), against a real API server, with its pods under runc."""

import contextlib
import json
import os
import pathlib
import re
import shutil
import subprocess
import tomllib

import boto3
import pytest
import yaml
from kubernetes_support import ControlPlane, Kubelet, Namespace, inside
from processes import Process
from programs import program
from support import ACCOUNT, REGION, ROOT, TIMEOUT_SECONDS, run, wait_until

CHART = ROOT / "deploy/helm/keyward"
PAGE = ROOT / "docs/operate/kubernetes.md"
NODES = ["keyward-0", "keyward-1", "keyward-2"]
WITHOUT_KEY = f"region={REGION},withoutRecoveryKey=true,root.file=true"
ON_A_VOLUME = f"region={REGION},drainSeconds=0,keysMayBeLost=true"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="runc and network namespaces need root")


def test_the_chart_has_the_version_of_the_binary():
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert re.findall(r"^(?:appV|v)ersion: (.*)", (CHART / "Chart.yaml").read_text(), re.MULTILINE) == [version] * 2


@pytest.fixture(scope="module")
def plane(module_directory):
    with contextlib.ExitStack() as stack:
        yield ControlPlane(module_directory("plane"), stack)


@pytest.fixture
def namespace(plane):
    return Namespace(plane)


@pytest.fixture(scope="module")
def bundle(binary, module_directory):
    directory = module_directory("image")
    run(ROOT / "deploy/package/image.py", pathlib.Path(binary).parent, directory)
    run(program("umoci"), "unpack", "--image", f"{directory}/image:latest", directory / "bundle")
    return directory / "bundle"


class Release:
    """The release `keyward`, and its operator, who reaches the first pod as `kubectl port-forward` does."""

    def __init__(self, binary, namespace, kubelet, directory):
        self.binary, self.namespace, self.kubelet, self.directory = binary, namespace, kubelet, directory
        self.variables = {"KEYWARD_ENDPOINTS": "localhost:7100"}

    def offline(self, *arguments):
        return run(self.binary, *arguments, cwd=self.directory, env=self.variables)

    def keyward(self, *arguments):
        with inside(self.kubelet.networks[NODES[0]]):
            return json.loads(self.offline("--output", "json", *arguments))

    def write(self, name, content):
        path = self.directory / name
        path.touch(0o600)
        path.write_bytes(content)
        return path

    def claim(self, *options):
        self.keyward("cluster", "claim", "--secret-file=bootstrap.secret", "--key=operator.key", "--out=.", *options)
        files = {"CA": "ca.pem", "OPERATOR_CERT": "certificate.pem", "OPERATOR_KEY": "operator.key"}
        self.variables |= {f"KEYWARD_{name}": file for name, file in files.items()}

    def found(self):
        """Runs the Job without which the nodes wait."""
        wait_until(lambda: "keyward cluster found" in self.wait(NODES[0], status=503))
        if self.namespace.get("cronjobs", "keyward-found"):
            self.namespace.kubectl("create", "job", "keyward-found", "--from=cronjob/keyward-found")
        self.run_job("keyward-found")

    def unlock(self):
        self.keyward("root", "unlock", "localhost:7100", "--recovery-key=recovery.key")

    def upgrade(self, values):
        self.namespace.helm("upgrade", "keyward", CHART, "--reuse-values", "--set", values)

    def start(self, *names):
        for name in names:
            self.kubelet.start(self.namespace.pod(name))

    def wait(self, *names, status=200):
        """Waits until the pods are alive, and their readiness probes have this status. Returns the last body."""
        for pod in map(self.namespace.pod, names):
            wait_until(lambda pod=pod: self.kubelet.probe(pod, "readiness")[0] == status)
            assert [self.kubelet.probe(pod, kind)[0] for kind in ["startup", "liveness"]] == [200, 200]
        return self.kubelet.probe(pod, "readiness")[1]

    def invite(self, name):
        invitation = self.write("invitation", self.keyward("cluster", "invite")["Token"].encode())
        self.namespace.kubectl("delete", "secret", "keyward-invitations", "--ignore-not-found")
        self.namespace.create_secret("keyward-invitations", **{name: invitation})
        self.kubelet.sync_volumes(self.namespace.pod(name))
        self.wait(name)

    def access_key(self):
        arn = f"arn:aws:iam::{ACCOUNT}:user/app"
        self.keyward("principal", "create", arn, "--kind=administrator", "--kind=user", "--out=app")
        return self.keyward("access-key", "create", arn)

    def kms(self, key, name, operation, authority="ca.pem", **parameters):
        client = boto3.client(
            "kms",
            REGION,
            endpoint_url="https://localhost:7443",
            verify=str(self.directory / authority),
            aws_access_key_id=key["AccessKeyId"],
            aws_secret_access_key=key["SecretAccessKey"],
        )
        with inside(self.kubelet.networks[name]):
            return getattr(client, operation)(**parameters)

    def run_job(self, name):
        return self.kubelet.complete(self.namespace.pod_of_job(name))

    def follow(self):
        """Starts the pod that stores each change, and returns its name."""
        (pod,) = wait_until(lambda: self.namespace.get("pods", "?labelSelector=keyward/follows")["items"])
        container = self.kubelet.start(pod)
        wait_until(lambda: "AuditRecords" in container.log.read_text())
        assert self.keyward("backup", "status")["RuleEnabled"]
        return pod["metadata"]["name"]

    def back_up(self, job):
        self.namespace.kubectl("create", "job", job, "--from=cronjob/keyward-backup")
        return self.run_job(job)

    def paste(self, title, changes=("", "")):
        """Runs a section's block in an ordinary shell, and the pod of a restore that it starts. Returns the status."""
        block = re.search(f"^## {title}\n.*?^```sh\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)[1]
        if not (self.directory / "deploy").exists():
            (self.directory / "deploy").symlink_to(ROOT / "deploy")
        network = f"--net=/run/netns/{self.kubelet.networks[NODES[0]]}"
        commands = {name: f"{program(name)} -n {self.namespace.name}" for name in ["kubectl", "helm"]}
        commands["keyward"] = f"nsenter {network} {self.binary}"
        script = "".join(f'{name}() {{ command {command} "$@"; }}\n' for name, command in commands.items())
        variables = {"PATH": os.environ["PATH"], **self.namespace.variables, **self.variables}

        def restores():
            pods = self.namespace.get("pods", "?labelSelector=job-name=keyward-restore")["items"]
            return {pod["metadata"]["uid"]: pod for pod in pods}

        earlier = restores().keys()
        command = ["bash", "-c", script + block.replace(*changes)]
        with subprocess.Popen(command, cwd=self.directory, env=variables) as shell:
            try:
                wait_until(lambda: shell.poll() is not None or restores().keys() - earlier)
                for pod in [pod for uid, pod in restores().items() if uid not in earlier]:
                    phase = "Succeeded"
                    try:
                        self.kubelet.complete(pod)
                    except AssertionError as failure:
                        phase, self.failure = "Failed", str(failure)
                    self.kubelet.report(pod, phase=phase)
                return shell.wait(TIMEOUT_SECONDS)
            finally:
                shell.kill()


@pytest.fixture
def release(binary, namespace, bundle, tmp_path):
    (tmp_path / "operator").mkdir()
    with contextlib.ExitStack() as stack:
        yield Release(binary, namespace, Kubelet(namespace, bundle, tmp_path, stack), tmp_path / "operator")


@pytest.mark.integration
@pytest.mark.parametrize(
    ("values", "advice"),
    [
        ("replicas=3", "--set region="),
        (f"region={REGION}", "keyward recovery-key create"),
        (f"region={REGION},recoveryKey=keyward-recovery-key-1.AAAA", "keep that offline"),
        (f"region={REGION},recoveryKey=recovery.key.pub", "--set-file"),
        (f"region={REGION},withoutRecoveryKey=true", "Choose another root"),
        (f"region={REGION},recoveryKey=keyward-recovery-public-1.AAAA,replicas=1", "Choose another root"),
        (f"region={REGION},recoveryKey=keyward-recovery-public-1.AAAA", "--set keysMayBeLost=true"),
        (f"{WITHOUT_KEY},replica=3", "replica"),
        (f"{WITHOUT_KEY},replicas=10", "replicas"),
        (f"{WITHOUT_KEY},backup.s3.url=s3://a/b", "backup.s3.endpoint"),
        (f"{WITHOUT_KEY},bootstrap.existingSecret=a", "backup.keySecret"),
        (f"{WITHOUT_KEY},backup.keySecret=a", "bootstrap.existingSecret"),
        (f"{WITHOUT_KEY},restore.keySecret=a", "bootstrap.found=false"),
        (f"{WITHOUT_KEY},settings.node.drain_seconds=99", "drainSeconds"),
        (f"{WITHOUT_KEY},replicas=5,scaleDown=5-to-3", "--set scaleDown="),
        (f"{WITHOUT_KEY},monitoring.rules=alerts.yml", "--set-file"),
    ],
)
def test_bad_values_get_advice(tmp_path, values, advice):
    command = [program("helm"), "template", "keyward", CHART, "--set", values]
    variables = {"KUBECONFIG": os.devnull, "HOME": str(tmp_path)}
    result = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert advice in result.stderr


@pytest.mark.integration
def test_kmip_is_served_only_with_its_port(tmp_path):
    command = [program("helm"), "template", "keyward", CHART, "--set", WITHOUT_KEY]
    variables = {"KUBECONFIG": os.devnull, "HOME": str(tmp_path)}
    assert "kmip" not in run(*command, env=variables).lower()
    found = {
        (it["kind"], it["metadata"]["name"]): it
        for it in yaml.safe_load_all(run(*command, "--set=service.kmipPort=1", env=variables))
        if it
    }
    [node] = found["StatefulSet", "keyward"]["spec"]["template"]["spec"]["containers"]
    assert {"name": "kmip", "port": 1, "targetPort": "kmip"} in found["Service", "keyward"]["spec"]["ports"]
    assert {"name": "kmip", "containerPort": 5696} in node["ports"]
    assert {"name": "KEYWARD_KMIP_LISTEN", "value": "0.0.0.0:5696"} in node["env"]


@pytest.mark.integration
def test_upgrade_rollback_and_reinstall_keep_the_secrets(namespace, tmp_path):
    def secrets():
        return {name: namespace.secret(f"keyward-{name}") for name in ["bootstrap", "operator", "backup"]}

    def template():
        return namespace.get("statefulsets", "keyward")["spec"]["template"]

    install = ["install", "keyward", CHART, "--set", WITHOUT_KEY]
    upgrade = ["upgrade", "keyward", CHART, "--reuse-values", "--set"]
    assert "WARNING: the Region is founded without a recovery key" in namespace.helm(*install)
    first, first_template = secrets(), template()
    # No pod is ready, and yet all exist: they start in parallel, and meet the `restricted` standard.
    for pod in map(namespace.pod, NODES):
        sources = [volume["secret"] for volume in pod["spec"]["volumes"] if "secret" in volume]
        mounted = [content for one in sources for content in (namespace.secret(one["secretName"]) or {}).values()]
        assert mounted
        assert not any(b"PRIVATE KEY" in content for content in mounted)
    wait_until(lambda: namespace.get("poddisruptionbudgets", "keyward")["status"]["desiredHealthy"] == 2)

    namespace.helm(*upgrade, "bootstrap.found=false")
    assert (secrets(), template()) == (first, first_template)
    namespace.helm(*upgrade, "drainSeconds=60,antiAffinity=required")
    assert template()["spec"]["terminationGracePeriodSeconds"] == 80
    namespace.helm("rollback", "keyward", "2")
    assert (secrets(), template()) == (first, first_template)

    rendered = tmp_path / "secrets.yaml"
    rendered.write_text(namespace.helm("template", *install[1:], "--show-only=templates/secrets.yaml"))
    with pytest.raises(AssertionError, match="immutable"):
        namespace.kubectl("apply", "--filename", rendered)
    assert secrets() == first

    namespace.kubectl("delete", "secret", "keyward-operator")
    namespace.helm(*upgrade, "replicas=4")
    namespace.pod("keyward-3")
    assert secrets() == {**first, "operator": None}
    namespace.helm("uninstall", "keyward")
    namespace.helm(*install)
    assert secrets() == {**first, "operator": None}
    assert "deletionTimestamp" not in namespace.get("persistentvolumeclaims", "keyward-backups")["metadata"]


@pytest.mark.integration
def test_the_rendered_chart_is_applied_again_and_with_a_new_image(namespace, tmp_path):
    values = f"{WITHOUT_KEY},bootstrap.existingSecret=a,backup.keySecret=a,serviceAccount.create=true"
    for tag in ["old", "old", "new"]:
        rendered = namespace.helm("template", "keyward", CHART, "--set", f"{values},image.tag={tag}")
        assert "Secret" not in [one["kind"] for one in yaml.safe_load_all(rendered) if one]
        (tmp_path / "all.yaml").write_text(rendered)
        namespace.kubectl("apply", "--filename", tmp_path / "all.yaml")
    assert namespace.pod(NODES[0])["spec"]["serviceAccountName"] == "keyward"
    assert not [job for job in namespace.get("jobs")["items"] if "found" in job["metadata"]["name"]]
    assert namespace.get("cronjobs", "keyward-found")["spec"]["suspend"]


@pytest.mark.integration
def test_larger_volumes_need_a_new_stateful_set_and_keep_the_pods(namespace):
    namespace.helm("install", "keyward", CHART, "--set", WITHOUT_KEY)
    pods = [namespace.pod(name)["metadata"]["uid"] for name in NODES]
    namespace.kubectl("delete", "statefulset", "keyward", "--cascade=orphan")
    namespace.helm("upgrade", "keyward", CHART, "--reuse-values", "--set", "storage.size=50Gi")
    assert "50Gi" in str(namespace.get("statefulsets", "keyward")["spec"]["volumeClaimTemplates"])
    wait_until(lambda: namespace.get("statefulsets", "keyward")["status"]["replicas"] == 3)
    assert [namespace.pod(name)["metadata"]["uid"] for name in NODES] == pods


@pytest.mark.integration
def test_the_monitor_finds_the_pods_and_the_rules_are_ours(namespace):
    rules, values = ROOT / "deploy/prometheus/alerts.yml", f"{WITHOUT_KEY},monitoring.serviceMonitor=true"
    rendered = namespace.helm("template", "keyward", CHART, "--set", values, f"--set-file=monitoring.rules={rules}")
    objects = {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(rendered) if one}
    monitor, service = objects["ServiceMonitor", "keyward"]["spec"], objects["Service", "keyward-pods"]
    assert monitor["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
    assert monitor["endpoints"][0]["port"] in [port["name"] for port in service["spec"]["ports"]]
    assert objects["PrometheusRule", "keyward"]["spec"] == yaml.safe_load(rules.read_text())


@needs_root
@pytest.mark.integration
def test_a_region_forms_moves_grows_and_is_restored(release, namespace):
    kubelet = release.kubelet
    release.offline("recovery-key", "create", "recovery.key")
    public = f"recoveryKey={release.directory}/recovery.key.pub"
    namespace.helm("install", "keyward", CHART, "--set", ON_A_VOLUME, "--set-file", public)
    release.start(*reversed(NODES))
    release.found()
    release.wait(*NODES)
    assert "not locked" in kubelet.running[NODES[0]].log.read_text()
    (first,) = [job["metadata"]["name"] for job in namespace.get("jobs")["items"] if "first" in job["metadata"]["name"]]
    release.run_job(first)

    release.write("bootstrap.secret", namespace.secret("keyward-bootstrap")["bootstrap.secret"])
    release.write("operator.key", namespace.secret("keyward-operator")["operator.key"])
    release.claim("--recovery-key=recovery.key")
    app, follower = release.access_key(), release.follow()
    key = release.kms(app, NODES[0], "create_key")["KeyMetadata"]["KeyId"]
    blob = release.kms(app, NODES[1], "encrypt", KeyId=key, Plaintext=b"kept")["CiphertextBlob"]

    def assert_served(*names):
        for name in names:
            assert release.kms(app, name, "decrypt", CiphertextBlob=blob)["Plaintext"] == b"kept"

    # All addresses change, and all files get the group's modes.
    kubelet.stop(*NODES)
    release.start(*NODES)
    release.wait(*NODES)
    assert kubelet.claim("data-keyward-0/data/splits").stat().st_mode & 0o777 == 0o660
    assert_served(*NODES)

    # A lost volume: the bootstrap secret admits nobody.
    kubelet.stop(NODES[2])
    kubelet.lose_volume(NODES[2])
    nodes = release.keyward("cluster", "status")["Nodes"]
    lost = next(node["Node"] for node in nodes if node["Address"].startswith(NODES[2]))
    release.wait(*NODES[:2])
    release.keyward("cluster", "remove", str(lost))
    release.keyward("cluster", "ca", "--out=ca.pem")
    release.start(NODES[2])
    wait_until(lambda: "invitation" in release.wait(NODES[2], status=503))
    release.invite(NODES[2])
    release.upgrade("replicas=4,bootstrap.found=false")
    release.start("keyward-3")
    release.invite("keyward-3")
    assert_served(NODES[2], "keyward-3")
    release.back_up("scheduled")
    run(release.binary, "backup", "verify", "--from", kubelet.claim("keyward-backups") / REGION)

    # All volumes are lost, and no snapshot has this key. The empty pods found nothing.
    key = release.kms(app, NODES[0], "create_key")["KeyMetadata"]["KeyId"]
    blob = release.kms(app, NODES[1], "encrypt", KeyId=key, Plaintext=b"kept")["CiphertextBlob"]
    kubelet.stop(follower, *NODES, "keyward-3")
    for name in [*NODES, "keyward-3"]:
        kubelet.lose_volume(name)
    with pytest.raises(AssertionError, match="keyward-3 on count towards the majority"):
        release.upgrade("replicas=3")
    release.upgrade("replicas=3,scaleDown=4-to-3")
    release.start(*NODES)
    for name in NODES:
        wait_until(lambda name=name: "invitation" in release.wait(name, status=503))
    kubelet.stop(*NODES)

    namespace.kubectl("scale", "statefulset", "keyward", "--replicas=0")
    namespace.kubectl("delete", "pvc", "-l", "app.kubernetes.io/instance=keyward,app.kubernetes.io/component=node")
    run("rm", "-r", *map(kubelet.claim, [f"data-{name}" for name in NODES]))
    namespace.create_secret("recovery", **{"recovery.key": release.directory / "recovery.key"})
    release.upgrade("restore.keySecret=recovery")
    release.run_job("keyward-restore")
    assert not list(kubelet.claim("data-keyward-0").rglob("operator*.key"))
    release.upgrade("restore.keySecret=")
    release.start(*NODES)
    release.unlock()
    release.wait(NODES[0])
    (release.directory / "certificate.pem").unlink()
    release.claim()
    for name in NODES[1:]:
        release.invite(name)
    assert_served(*NODES)
    release.back_up("after-restore")
    release.follow()


@needs_root
@pytest.mark.integration
def test_the_repairs_of_the_page_run_twice_and_lose_nothing_with_a_wrong_key(release, namespace):
    kubelet, files = release.kubelet, release.directory
    for name in ["recovery.key", "wrong.key"]:
        release.offline("recovery-key", "create", name)
    public = f"recoveryKey={files}/recovery.key.pub"
    namespace.helm("install", "keyward", CHART, "--set", ON_A_VOLUME, "--set-file", public)
    release.start(*NODES)
    release.found()
    release.wait(*NODES)
    release.write("bootstrap.secret", namespace.secret("keyward-bootstrap")["bootstrap.secret"])
    release.write("operator.key", namespace.secret("keyward-operator")["operator.key"])
    release.claim("--recovery-key=recovery.key")
    release.keyward("backup", "rule", "lift", "--keys-may-be-lost", "--reason=some keys shall be only on the volumes")
    release.upgrade("bootstrap.found=false")
    app, blobs = release.access_key(), []

    def use_new_key():
        key = release.kms(app, NODES[0], "create_key")["KeyMetadata"]["KeyId"]
        blobs.append(release.kms(app, NODES[0], "encrypt", KeyId=key, Plaintext=b"kept")["CiphertextBlob"])

    def back_up_new_key(job):
        use_new_key()
        release.back_up(job)

    def assert_served(name):
        for blob in blobs:
            assert release.kms(app, name, "decrypt", CiphertextBlob=blob)["Plaintext"] == b"kept"

    def claims():
        return {claim["metadata"]["uid"] for claim in namespace.get("persistentvolumeclaims")["items"]}

    def contents():
        return {file: file.read_bytes() for file in kubelet.claim("").rglob("*") if file.is_file()}

    # The id of another pod's node, and a second paste, delete no volume.
    back_up_new_key("before")
    wait_until(lambda: [node["Role"] for node in release.keyward("cluster", "status")["Nodes"]] == ["voter"] * 3)
    ids = {node["Address"].split(".")[0]: node["Node"] for node in release.keyward("cluster", "status")["Nodes"]}
    kubelet.stop(NODES[2])
    release.wait(*NODES[:2])
    for node, works in (NODES[1], False), (NODES[2], True), (NODES[2], False):
        before = claims()
        assert (release.paste("Replace a volume", ("node=3", f"node={ids[node]}")) == 0) is works
        assert len(before - claims()) == works
    shutil.rmtree(kubelet.claim(f"data-{NODES[2]}"))
    release.keyward("cluster", "ca", "--out=ca.pem")
    release.start(NODES[2])
    release.wait(NODES[2])
    assert_served(NODES[2])

    for attempt, sources in [("first", "keyward-0"), ("second", "'keyward-1 keyward-0/.'")]:
        back_up_new_key(attempt)
        # Only the old volumes have this key, and only their roots open it.
        release.keyward("cluster", "rotate-domain-key")
        use_new_key()
        kubelet.stop(*kubelet.running)
        volumes, data = claims(), contents()
        if attempt == "first":
            (files / "recovery.key").rename(files / "right.key")
            shutil.copy(files / "wrong.key", files / "recovery.key")
            assert release.paste("Restore") != 0
            assert "recovery key" in release.failure
            assert (claims(), contents(), namespace.secret("recovery")) == (volumes, data, None)
            (files / "right.key").rename(files / "recovery.key")
        assert release.paste("Restore", ("merge=keyward-0", f"merge={sources}")) == 0, release.failure
        assert claims() == volumes and contents().items() > data.items() and not namespace.secret("recovery")
        release.start(*NODES)
        release.unlock()
        release.wait(NODES[0])
        (files / "certificate.pem").unlink()
        release.claim()
        for name in NODES[1:]:
            release.invite(name)
            assert_served(name)

    with pytest.raises(AssertionError, match="pass --set storage.directory=restored-"):
        release.upgrade("storage.directory=")

    # Pasted again, the block leaves a Region that serves alone.
    pod = namespace.pod(NODES[0])
    kubelet.report(pod, phase="Running", conditions=[{"type": "Ready", "status": "True"}])
    wait_until(lambda: namespace.get("statefulsets", "keyward")["status"].get("readyReplicas"))
    values = namespace.helm("get", "values", "keyward")
    assert release.paste("Restore") != 0
    assert namespace.helm("get", "values", "keyward") == values
    assert namespace.get("statefulsets", "keyward")["spec"]["replicas"] == len(NODES)


@needs_root
@pytest.mark.integration
def test_existing_secrets_a_passphrase_a_company_certificate_and_s3(release, namespace, tmp_path):
    kubelet, files = release.kubelet, release.directory
    release.offline("cluster", "prepare", ".")
    names = ["bootstrap.secret", "operator.pub", "backup.pub", "backup.key"]
    namespace.create_secret("prepared", **{name: files / name for name in names})
    namespace.create_secret("root", passphrase=release.write("passphrase", b"correct horse battery staple"))
    request = ["-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=kms", "-addext", "subjectAltName=DNS:localhost"]
    request += ["-addext", "basicConstraints=critical,CA:FALSE"]
    run("openssl", "req", *request, "-keyout", "tls.key", "-out", "tls.crt", cwd=files)
    namespace.create_secret("company", **{name: files / name for name in ["tls.crt", "tls.key"]})
    credentials = {"AWS_ACCESS_KEY_ID": "AKIATHEBACKUPJOB", "AWS_SECRET_ACCESS_KEY": "the-secret-of-the-store"}
    namespace.create_secret("store", **{name: release.write(name, text.encode()) for name, text in credentials.items()})
    s3 = {"url": "s3://bucket/kms", "endpoint": f"http://{kubelet.HUB_ADDRESS}:9000", "credentialsSecret": "store"}
    values = {
        "region": REGION,
        "replicas": 1,
        "drainSeconds": 0,
        "recoveryKey": (files / "recovery.key.pub").read_text(),
        "bootstrap": {"existingSecret": "prepared"},
        "root": {"passphraseSecret": "root"},
        "certificateSecret": "company",
        "lockedMemory": "required",
        "backup": {"keySecret": "prepared", "keepSnapshots": 2, "s3": {**s3, "allowHttp": True, "sse": "AES256"}},
        "settings": {"audit": {"keep_bytes": 100_000_000_000}, "observe": {"log_format": "json"}, "timers": "quick"},
        # As on platforms that assign the ids: only a supplementary group has access to the secrets.
        "podSecurityContext": {"runAsUser": 70001, "runAsGroup": 70002, "fsGroup": 70003},
    }
    namespace.helm("install", "keyward", CHART, "--values", release.write("values.json", json.dumps(values).encode()))
    assert not namespace.secret("keyward-operator")

    refused = kubelet.start(namespace.pod(NODES[0]))
    assert refused.process.wait(TIMEOUT_SECONDS) == 1
    assert "allow_unlocked" in refused.log.read_text()
    del kubelet.running[NODES[0]]
    kubelet.locked_bytes = 8 << 20
    release.start(NODES[0])
    release.found()
    release.wait(NODES[0])
    assert "not locked" not in kubelet.running[NODES[0]].log.read_text()
    assert not kubelet.claim("data-keyward-0/root.key").exists()
    assert not list((tmp_path / namespace.pod(NODES[0])["metadata"]["uid"]).rglob("backup.key"))
    release.claim()
    assert release.kms(release.access_key(), NODES[0], "generate_random", "tls.crt", NumberOfBytes=8)["Plaintext"]

    (tmp_path / "s3/bucket").mkdir(parents=True)
    store = [program("rclone"), "serve", "s3", tmp_path / "s3", "--config=", f"--addr={kubelet.HUB_ADDRESS}:9000"]
    store += ["--auth-key", ",".join(credentials.values())]
    with contextlib.ExitStack() as stack:
        with inside(kubelet.hub):
            stack.enter_context(Process(store, tmp_path / "rclone.log"))
            wait_until(lambda: "Starting s3 server" in (tmp_path / "rclone.log").read_text())
        release.back_up("scheduled")
    run(release.binary, "backup", "verify", "--from", tmp_path / "s3/bucket/kms")
