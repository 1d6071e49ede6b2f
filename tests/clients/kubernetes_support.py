"""The control plane of Kubernetes on loopback, and a stand-in for the kubelet that runs its pods under runc."""

import base64
import contextlib
import ctypes
import http.client
import itertools
import json
import re
import secrets
import shutil
import ssl
import urllib.error
import urllib.request

from containers import Container, unique_name
from processes import Process
from programs import program
from support import TIMEOUT_SECONDS, reserve_ports, run, wait_until

CONTROLLERS = "statefulset,deployment,replicaset,job,cronjob,disruption,serviceaccount,garbagecollector,pvc-protection"
GROUPS = {
    "statefulsets": "apis/apps/v1",
    "jobs": "apis/batch/v1",
    "cronjobs": "apis/batch/v1",
    "poddisruptionbudgets": "apis/policy/v1",
}


class ControlPlane:
    """etcd, the API server and the controller manager. There is no scheduler, so pods stay Pending.

    `api_flags` are further flags of the API server.
    """

    def __init__(self, directory, stack, controllers=CONTROLLERS, **api_flags):
        base = stack.enter_context(reserve_ports()).getsockname()[1]
        etcd, peer = (f"http://127.0.0.1:{base + offset}" for offset in [1, 2])
        self.url, self.token, self.directory = f"https://127.0.0.1:{base + 3}", secrets.token_hex(), directory
        self.etcd, self._stack = etcd, stack
        self.kubeconfig, self.authority = directory / "kubeconfig", directory / "apiserver.crt"
        key, tokens = directory / "accounts.key", directory / "tokens.csv"
        run("openssl", "genrsa", "-out", key, "2048")
        tokens.write_text(f'{self.token},admin,1,"system:masters"\n')
        cluster = {"server": self.url, "certificate-authority": str(self.authority)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))
        self.kubeconfig.chmod(0o600)
        self.start(
            "etcd",
            data_dir=directory / "etcd",
            listen_client_urls=etcd,
            advertise_client_urls=etcd,
            listen_peer_urls=peer,
            initial_advertise_peer_urls=peer,
            initial_cluster=f"default={peer}",
        )
        self._api_flags = dict(
            etcd_servers=etcd,
            bind_address="127.0.0.1",
            advertise_address="127.0.0.1",
            secure_port=base + 3,
            endpoint_reconciler_type="none",
            cert_dir=directory,
            token_auth_file=tokens,
            authorization_mode="RBAC",
            service_cluster_ip_range="10.0.0.0/24",
            service_account_issuer=self.url,
            service_account_key_file=key,
            service_account_signing_key_file=key,
            **api_flags,
        )
        self._start_api("readyz")
        if controllers:
            flags = {"secure_port": 0, "leader_elect": "false", "controllers": controllers}
            self.start("kube-controller-manager", kubeconfig=self.kubeconfig, **flags)

    def start(self, name, **flags):
        flags = [f"--{flag.replace('_', '-')}={value}" for flag, value in flags.items()]
        return self._stack.enter_context(Process([program(name), *flags], self.directory / f"{name}.log"))

    def _start_api(self, check):
        self._api = self.start("kube-apiserver", **self._api_flags)
        wait_until(lambda: self._api.poll() is not None or self.passes(check))
        assert self._api.poll() is None, (self.directory / "kube-apiserver.log").read_text()

    def restart_api(self, check="readyz"):
        """Kills the API server, starts it again, and waits until it passes a health check."""
        self._api.kill()
        self._api.wait()
        self._start_api(check)

    def passes(self, check):
        with contextlib.suppress(OSError):
            return self.call(check) == (200, b"ok")
        return False

    def call(self, path, body=None, anonymous=False):
        """Gets a path, or posts an object to it. Returns the status and the body of the response."""
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.authority))
        headers = {"Content-Type": "application/json"} | (
            {} if anonymous else {"Authorization": f"Bearer {self.token}"}
        )
        request = urllib.request.Request(f"{self.url}/{path}", body and json.dumps(body).encode(), headers)
        try:
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
            response = opener.open(request, timeout=TIMEOUT_SECONDS)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, response.read()

    def get(self, path):
        """Returns the body of a response, or None for 404."""
        status, body = self.call(path)
        assert status in (200, 404), body
        return body if status == 200 else None

    def stored(self, key):
        """Returns the bytes that etcd has under a key."""
        found = json.loads(run(program("etcdctl"), "--endpoints", self.etcd, "get", key, "-w", "json", env={}))
        return base64.b64decode(found["kvs"][0]["value"])


class Namespace:
    """A new namespace that enforces the `restricted` pod standard."""

    def __init__(self, plane):
        self.plane, self.name = plane, unique_name()
        self.variables = {"KUBECONFIG": str(plane.kubeconfig), "HOME": str(plane.directory)}
        self.kubectl("create", "namespace", self.name)
        self.kubectl("label", "namespace", self.name, "pod-security.kubernetes.io/enforce=restricted")

    def kubectl(self, *arguments):
        return run(program("kubectl"), "-n", self.name, *arguments, env=self.variables)

    def helm(self, *arguments):
        return run(program("helm"), "-n", self.name, *arguments, env=self.variables)

    def get(self, kind, name=""):
        body = self.plane.get(f"{GROUPS.get(kind, 'api/v1')}/namespaces/{self.name}/{kind}/{name}")
        return body and json.loads(body)

    def secret(self, name):
        found = self.get("secrets", name)
        return found and {key: base64.b64decode(value) for key, value in found["data"].items()}

    def create_secret(self, name, **files):
        self.kubectl("create", "secret", "generic", name, *(f"--from-file={k}={path}" for k, path in files.items()))

    def pod(self, name):
        return wait_until(lambda: self.get("pods", name))

    def pod_of_job(self, job):
        pods = wait_until(lambda: self.get("pods", f"?labelSelector=job-name={job}")["items"])
        return pods[0]


@contextlib.contextmanager
def inside(network):
    """Moves this thread, and the programs that it starts, into a network namespace."""
    setns = ctypes.CDLL(None).setns
    with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{network}") as other:
        assert setns(other.fileno(), 0) == 0
        try:
            yield
        finally:
            assert setns(own.fileno(), 0) == 0


def mounted_path(volumes, mount):
    """As the kubelet does, this creates a missing `subPath` with the mode of its volume."""
    volume = volumes[mount["name"]]
    path = volume / mount.get("subPath", "")
    if not path.exists():
        path.mkdir()
        path.chmod(volume.stat().st_mode)
    return path


class Kubelet:
    """Runs pods as the API server has them: arguments, variables, volumes and security context, but no seccomp profile.

    Each pod gets a new address, on a bridge in the network namespace `hub`. A hosts file stands for the cluster's DNS.
    """

    HUB_ADDRESS = "192.0.2.1"

    def __init__(self, namespace, bundle, directory, stack):
        self.namespace, self.bundle, self.directory, self.stack = namespace, bundle, directory, stack
        self.locked_bytes, self.running, self.networks = 64 << 10, {}, {}
        self._numbers, self._names = itertools.count(2), {}
        self.hosts = directory / "hosts"
        self.hosts.touch(0o644)
        self.hub = self._new_network()
        run("ip", "-n", self.hub, "link", "add", "bridge0", "up", "type", "bridge")
        run("ip", "-n", self.hub, "address", "add", f"{self.HUB_ADDRESS}/24", "dev", "bridge0")

    def _new_network(self):
        name = unique_name()
        run("ip", "netns", "add", name)
        self.stack.callback(run, "ip", "netns", "delete", name)
        run("ip", "-n", name, "link", "set", "lo", "up")
        return name

    def _connect(self, pod):
        name, number, network = pod["metadata"]["name"], next(self._numbers), self._new_network()
        port = ["link", "add", f"pod{number}", "up", "master", "bridge0"]
        run("ip", "-n", self.hub, *port, "type", "veth", "peer", "name", "eth0", "netns", network)
        run("ip", "-n", network, "address", "add", f"192.0.2.{number}/24", "dev", "eth0")
        run("ip", "-n", network, "link", "set", "eth0", "up")
        self.networks[name], names = network, []
        for service in self.namespace.get("services")["items"]:
            if service["spec"]["selector"].items() <= pod["metadata"]["labels"].items():
                host = f"{service['metadata']['name']}.{self.namespace.name}.svc.cluster.local"
                if service["spec"]["clusterIP"] != "None":
                    names.append(host)
                elif service["spec"]["publishNotReadyAddresses"] and host.startswith(pod["spec"]["subdomain"] + "."):
                    names.append(f"{pod['spec']['hostname']}.{host}")
        self._names[name] = f"192.0.2.{number} {name} {' '.join(names)}\n"
        self.hosts.write_text("127.0.0.1 localhost\n" + "".join(self._names.values()))

    def claim(self, name):
        """Returns the directory of a persistent volume."""
        return self.directory / "claims" / name

    def _files(self, volume):
        """Returns the files of a Secret or a ConfigMap."""
        if "configMap" in volume:
            data = self.namespace.get("configmaps", volume["configMap"]["name"])["data"]
            return {key: value.encode() for key, value in data.items()}
        source = volume["secret"]
        data = self.namespace.secret(source["secretName"])
        assert data or source.get("optional"), f"the Secret {source['secretName']} does not exist"
        return {item["path"]: data[item["key"]] for item in source["items"]} if "items" in source else data or {}

    def sync_volumes(self, pod):
        """Creates or updates a pod's volumes, with the modes and links that the kubelet gives them."""
        group, paths = pod["spec"]["securityContext"]["fsGroup"], {}
        for volume in pod["spec"]["volumes"]:
            path = self.directory / pod["metadata"]["uid"] / volume["name"]
            if claim := volume.get("persistentVolumeClaim"):
                wait_until(lambda claim=claim: self.namespace.get("persistentvolumeclaims", claim["claimName"]))
                path = self.claim(claim["claimName"])
                (path / "lost+found").mkdir(parents=True, exist_ok=True)
            path.mkdir(parents=True, exist_ok=True)
            paths[volume["name"]], source = path, volume.get("secret") or volume.get("configMap")
            if source:
                version, files = path / f"..{unique_name()}", self._files(volume)
                version.mkdir()
                for name, content in files.items():
                    (version / name).write_bytes(content)
                    (version / name).chmod(source["defaultMode"] | 0o440)
                run("chgrp", "-R", str(group), path)
                run("ln", "-sfn", version.name, path / "..data")
                for name in files:
                    run("ln", "-sfn", f"..data/{name}", path / name)
            elif pod["metadata"]["name"] not in self.running:
                run("chgrp", "-R", str(group), path)
                run("chmod", "-R", "ug+rwX", path)
                run("find", path, "-type", "d", "-exec", "chmod", "g+s", "{}", "+")
        return paths

    def _variables(self, pod, container):
        found = {}
        for variable in container.get("env", []):
            source = variable.get("valueFrom", {})
            if reference := source.get("fieldRef"):
                value = pod["metadata"][reference["fieldPath"].removeprefix("metadata.")]
            elif reference := source.get("configMapKeyRef"):
                value = self.namespace.get("configmaps", reference["name"])["data"][reference["key"]]
            elif reference := source.get("secretKeyRef"):
                value = self.namespace.secret(reference["name"])[reference["key"]].decode()
            else:
                value = re.sub(r"\$\((\w+)\)", lambda match: found[match[1]], variable.get("value", ""))
            found[variable["name"]] = value
        return [f"{name}={value}" for name, value in found.items()]

    def _start(self, pod, spec, volumes):
        network, context = self.networks[pod["metadata"]["name"]], pod["spec"]["securityContext"]
        options = {"namespace": network, "arguments": spec["args"], "variables": self._variables(pod, spec)}
        # `Container` has no other security context than this one.
        assert spec["securityContext"] == {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        }
        container = Container(self.bundle, self.directory, None, **options)
        file = container.directory / "config.json"
        config = json.loads(file.read_text())
        user = {"uid": context["runAsUser"], "gid": context["runAsGroup"], "additionalGids": [context["fsGroup"]]}
        config["process"]["user"] = user
        config["process"]["rlimits"] = [
            {"type": "RLIMIT_MEMLOCK", "soft": self.locked_bytes, "hard": self.locked_bytes}
        ]
        mounts = [(mounted_path(volumes, one), one["mountPath"], one.get("readOnly")) for one in spec["volumeMounts"]]
        for source, destination, is_read_only in [*mounts, (self.hosts, "/etc/hosts", True)]:
            flags = ["bind", "ro" if is_read_only else "rw"]
            config["mounts"].append({"source": str(source), "destination": destination, "options": flags})
        file.write_text(json.dumps(config))
        return self.stack.enter_context(container)

    def start(self, pod):
        """Starts a pod with one container, and returns that."""
        self._connect(pod)
        (spec,), volumes = pod["spec"]["containers"], self.sync_volumes(pod)
        self._run_to_end(pod, pod["spec"].get("initContainers", []), volumes)
        container = self.running[pod["metadata"]["name"]] = self._start(pod, spec, volumes)
        return container

    def complete(self, pod):
        """Runs the containers of a Job's pod one after the other, and returns their output."""
        self._connect(pod)
        containers = pod["spec"].get("initContainers", []) + pod["spec"]["containers"]
        return self._run_to_end(pod, containers, self.sync_volumes(pod))

    def _run_to_end(self, pod, specs, volumes):
        output = ""
        for spec in specs:
            container = self._start(pod, spec, volumes)
            status = container.process.wait(TIMEOUT_SECONDS)
            output += container.log.read_text()
            assert status == 0, output
        return output

    def report(self, pod, **status):
        """Tells the API server the status of a pod."""
        patch = ["--subresource=status", "--type=merge", "--patch", json.dumps({"status": status})]
        self.namespace.kubectl("patch", "pod", pod["metadata"]["name"], *patch)

    def stop(self, *names):
        """Ends pods as a deletion does. Each must exit with 0."""
        containers = [self.running.pop(name) for name in names]
        for container in containers:
            run(*container.runc, "kill", container.name, "TERM")
        for name, container in zip(names, containers, strict=True):
            assert container.process.wait(TIMEOUT_SECONDS) == 0, container.log.read_text()
            del self._names[name]

    def lose_volume(self, name):
        """Deletes a stopped pod and its volume."""
        self.namespace.kubectl("delete", "--wait=false", f"pvc/data-{name}", f"pod/{name}")
        shutil.rmtree(self.claim(f"data-{name}"))

    def probe(self, pod, kind):
        """Runs a probe of a pod. Returns the status and the body, or no status if the port is closed."""
        name, (spec,) = pod["metadata"]["name"], pod["spec"]["containers"]
        assert self.running[name].process.poll() is None, self.running[name].log.read_text()
        check = spec[f"{kind}Probe"]["httpGet"]
        port = next(port["containerPort"] for port in spec["ports"] if port["name"] == check["port"])
        with inside(self.hub), contextlib.suppress(OSError):
            connection = http.client.HTTPConnection(self._names[name].split()[0], port, timeout=TIMEOUT_SECONDS)
            with contextlib.closing(connection):
                connection.request("GET", check["path"])
                response = connection.getresponse()
                return response.status, response.read().decode()
        return None, ""
