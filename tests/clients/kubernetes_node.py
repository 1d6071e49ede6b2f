"""A Kubernetes cluster with one real node. It has its own namespaces and cgroups, and no route out."""

import contextlib
import hashlib
import io
import json
import os
import pathlib
import platform
import shutil
import subprocess
import tarfile
import threading
import time

from containers import debian_root, unique_name
from kubernetes_support import ControlPlane, inside
from processes import Process
from programs import program
from support import ROOT, run, wait_until

PACKAGES = "containerd,runc,containernetworking-plugins,iptables,dnsmasq-base,mount,busybox-static"
ADDRESS, POD_NETWORK, VOLUMES = "192.0.2.1", "198.51.100.0/24", 40
CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni"}
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [ADDRESS],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "oomScoreAdj": 0,
    "failSwapOn": False,
    "localStorageCapacityIsolation": False,
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"memory.available": "1Mi"},
    "syncFrequency": "5s",
}
NETWORK = {
    "cniVersion": "0.4.0",
    "name": "pods",
    "type": "bridge",
    "isDefaultGateway": True,
    "hairpinMode": True,
    "ipam": {"type": "host-local", "subnet": POD_NETWORK},
}


def archive(files):
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as tar:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(data), 0o755
            tar.addfile(member, io.BytesIO(data))
    return content.getvalue()


def pause_image(busybox):
    layer = archive({"busybox": busybox.read_bytes()})
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "config": {"Entrypoint": ["/busybox", "sleep", "1000000"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config", "RepoTags": ["localhost/pause:1"], "Layers": ["layer"]}]
    texts = {"config": config, "manifest.json": manifest}
    return archive({"layer": layer} | {name: json.dumps(text).encode() for name, text in texts.items()})


def remove_cgroup(group):
    with contextlib.suppress(OSError):
        for directory, _, _ in os.walk(group, topdown=False):
            os.rmdir(directory)
    return not group.exists()


def child_cgroups(stack):
    """Creates a child of each cgroup of this process, and returns their lists of processes."""
    lists = []
    for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        parent = pathlib.Path("/sys/fs/cgroup", controllers.removeprefix("name="), path.lstrip("/"))
        if (parent / "cgroup.procs").exists():
            group = parent / unique_name()
            group.mkdir()
            stack.callback(wait_until, lambda group=group: remove_cgroup(group))
            for name in ["cpuset.cpus", "cpuset.mems"] if controllers == "cpuset" else []:
                (group / name).write_text((parent / name).read_text())
            lists.append(group / "cgroup.procs")
    return lists


class Cluster:
    """Until `stack` ends, this thread is in the node's network. The node has the image of the `binaries`."""

    def __init__(self, binaries, directory, stack):
        self.root, self.names = directory / "root", {}
        run("cp", "-a", debian_root(PACKAGES), self.root)
        run(ROOT / "deploy/package/image.py", binaries, directory)
        network = unique_name()
        run("ip", "netns", "add", network)
        stack.callback(run, "ip", "netns", "delete", network)
        stack.enter_context(inside(network))
        # The bridge has no ports. Packets for a Service need some route before they are translated.
        commands = ["link set lo up", "link add node0 up type bridge", f"address add {ADDRESS}/24 dev node0"]
        for command in [*commands, "route add default dev node0"]:
            run("ip", "-n", network, *command.split())
        self.plane = ControlPlane(directory, stack, "*", kubelet_preferred_address_types="InternalIP")
        self.plane.start("kube-scheduler", kubeconfig=self.plane.kubeconfig, secure_port=0, leader_elect="false")
        self._write_files(directory)
        self._start_node(directory / "node.log", stack)
        for number in range(VOLUMES):
            self._add_volume(f"volume-{number}")
        stopped = threading.Event()
        publisher = threading.Thread(target=self._publish_names, args=[stopped])
        publisher.start()
        stack.callback(publisher.join)
        stack.callback(stopped.set)

    def _write_files(self, directory):
        for name in ["images", "hosts", "etc/cni/net.d"]:
            (self.root / name).mkdir(parents=True, exist_ok=True)
        shutil.move(next(directory.glob("*.docker.tar")), self.root / "images")
        (self.root / "images/pause.tar").write_bytes(pause_image(self.root / "bin/busybox"))
        files = {
            "etc/containerd.toml": CONTAINERD,
            "etc/kubelet.json": json.dumps(KUBELET),
            "etc/cni/net.d/pods.conf": json.dumps(NETWORK),
            "etc/hosts": f"127.0.0.1 localhost\n{ADDRESS} node\n",
            "etc/resolv.conf": f"nameserver {ADDRESS}\n",
            "api.crt": self.plane.authority.read_text(),
            "kubeconfig": self.plane.kubeconfig.read_text().replace(str(self.plane.authority), "/api.crt"),
        }
        for name, text in files.items():
            (self.root / name).write_text(text)

    def _start_node(self, log, stack):
        enter = "".join(f"echo $$ > '{processes}'; " for processes in child_cgroups(stack))
        command = ["env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "sh", "-ec", enter + 'exec "$@"', "sh"]
        command += ["unshare", "--kill-child", "--pid", "--mount", "--uts", "--ipc", "--cgroup"]
        command += [pathlib.Path(__file__).with_suffix(".sh"), self.root, pathlib.Path(program("kubelet")).parents[1]]
        node = stack.enter_context(Process(command, log))
        wait_until(lambda: node.poll() is not None or b"KubeletReady" in self.plane.get("api/v1/nodes"))
        assert node.poll() is None, log.read_text() + run("tail", "-n5", log, *self.root.glob("*.log"))

    def _add_volume(self, name):
        (self.root / name).mkdir()
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        spec = {
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": f"/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
        }
        assert self.plane.call("api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})[0] == 201

    def _publish_names(self, stopped):
        """Gives dnsmasq the names of Services, and those of the pods behind headless ones."""

        def listed(kind):
            for one in json.loads(self.plane.get(f"api/v1/{kind}"))["items"]:
                yield "{name}.{namespace}.svc.cluster.local".format(**one["metadata"]), one

        while not stopped.wait(0.5):
            names = {name: one["spec"]["clusterIP"] for name, one in listed("services")}
            for name, one in listed("endpoints"):
                pods = [pod for subset in one.get("subsets", []) for pod in subset.get("addresses", [])]
                names |= {f"{pod['hostname']}.{name}": pod["ip"] for pod in pods if "hostname" in pod}
            if names != self.names:
                (self.root / "draft").write_text("".join(f"{at} {it}\n" for it, at in names.items() if at != "None"))
                (self.root / "draft").rename(self.root / "hosts/cluster")
                self.names = names


@contextlib.contextmanager
def port_forward(namespace, pod, port):
    command = [program("kubectl"), "-n", namespace.name, "port-forward", f"pod/{pod}", str(port)]
    with subprocess.Popen(command, env=namespace.variables, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "Forwarding" in process.stdout.readline()
            yield
        finally:
            process.kill()


def eventually(call):
    """Repeats a call until it raises nothing. Kubernetes waits for minutes before it tries some things again."""
    for _ in range(300):
        with contextlib.suppress(Exception):
            return call()
        time.sleep(1)
    return call()
