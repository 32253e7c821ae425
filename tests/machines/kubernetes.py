"""A Kubernetes cluster with one worker: a guest with a real kubelet, kube-proxy and containerd.

The control plane runs on the host's loopback, where it needs no emulation. Two SSH tunnels connect it to the guest.
Volumes are directories of the guest, and dnsmasq stands in for CoreDNS. The network plugin enforces no NetworkPolicy.
"""

import json
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from kvnode.local.processes import spawn
from tests.machines.docker import IMAGE
from tests.machines.guest import HANG_S
from tests.support.cluster import control_plane
from tests.support.cluster.control_plane import ControlPlane
from tests.support.cluster.harness import free_ports

PROGRAMS = *control_plane.PROGRAMS, "kube-scheduler", "kubelet", "kube-proxy"
WORKER = "localhost"
"""The API server reaches the kubelet at this name, which is the tunnel's end."""
OPTIONS = {
    "kube-apiserver": "--kubelet-preferred-address-types Hostname",
    "kube-controller-manager": "--root-ca-file ca.crt --node-monitor-grace-period 10m --controllers"
    " endpoint,endpointslice,nodelifecycle,persistentvolume-binder,root-ca-cert-publisher",
    "kube-scheduler": "--kubeconfig kubeconfig --secure-port 0 --leader-elect=false",
}
CONTAINERD = """
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:test"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
"""
NETWORK = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "plugins": [
        {
            "type": "bridge",
            "isDefaultGateway": True,
            "hairpinMode": True,
            "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"},
        }
    ],
}
LOAD_IMAGES = f"""
systemctl start docker
printf 'FROM base\\nUSER 65535\\nENTRYPOINT ["sleep", "infinity"]\\n' | docker build -t pause:test -
docker save {IMAGE} pause:test | ctr -n k8s.io images import -
systemctl stop docker.socket docker
iptables -P FORWARD ACCEPT
"""
"""Docker has also turned on forwarding, and loaded br_netfilter, which kube-proxy needs."""


class Kubernetes:
    def __init__(self, directory, guest, stack):
        self.guest, self._directory = guest, directory
        self._plane = ControlPlane(directory, stack, OPTIONS)
        (self._kubelet_port,) = free_ports(1)
        self._open_tunnels(stack)
        self._start_worker()
        self._add_objects()
        self.wait_until("Ready", f"node/{WORKER}")

    def run(self, *command, input=""):
        """Run kubectl or Helm on the host, and return the output."""
        command = [shutil.which(command[0]), *map(str, command[1:])]
        options = {"env": self._plane.environment, "capture_output": True, "text": True, "timeout": HANG_S}
        done = subprocess.run(command, input=input, **options)
        print(f"exit {done.returncode}: {' '.join(command)}", flush=True)
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def wait_until(self, condition, *names):
        for name in names:
            for goal in "create", f"condition={condition}":
                self.run("kubectl", "wait", f"--for={goal}", f"--timeout={HANG_S - 60}s", name)

    def objects(self, kind):
        return self._plane.request("GET", f"default/{kind}")["items"]

    def _open_tunnels(self, stack):
        self.guest.write("/etc/ssh/sshd_config.d/tunnel.conf", "GatewayPorts clientspecified\n")
        self.guest.run("systemctl restart ssh")
        ssh, *arguments = self.guest.ssh("touch /run/tunnel; exec sleep infinity")
        tunnels = ["-oControlPath=none", "-oExitOnForwardFailure=yes"]
        tunnels += [f"-R0.0.0.0:6443:127.0.0.1:{self._plane.port}"]
        tunnels += [f"-L127.0.0.1:{self._kubelet_port}:127.0.0.1:{self._kubelet_port}"]
        stack.callback(stack.enter_context(spawn([shutil.which(ssh), *tunnels, *arguments])).kill)
        self.guest.run("until [ -e /run/tunnel ]; do sleep 1; done", timeout_s=60)

    def _start_worker(self):
        guest = self.guest
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "address": "127.0.0.1",
            "port": self._kubelet_port,
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [guest.address],
            "clusterDomain": "cluster.local",
        }
        access = (self._directory / "kubeconfig").read_text().replace(f":{self._plane.port}", ":6443")
        files = {"kubelet.json": json.dumps(kubelet), "kubeconfig": access, "ca.crt": self._plane.ca, "hosts": ""}
        for name, text in files.items():
            guest.write(f"/etc/kubernetes/{name}", text)
        guest.write("/etc/containerd/config.toml", CONTAINERD)
        guest.write("/etc/cni/net.d/pods.conflist", json.dumps(NETWORK))
        with ThreadPoolExecutor() as pool:
            loading = pool.submit(guest.run, LOAD_IMAGES)
            for name in "kubelet", "kube-proxy":
                guest.copy(Path(shutil.which(name)), "/usr/local/bin")
            loading.result()
        common = f"--kubeconfig /etc/kubernetes/kubeconfig --hostname-override {WORKER}"
        guest.run(f"""
            systemd-run -u kubelet kubelet {common} --config /etc/kubernetes/kubelet.json --node-ip {guest.address}
            systemd-run -u kube-proxy kube-proxy {common} --cluster-cidr 10.244.0.0/24
            systemd-run -u dns dnsmasq -k --no-resolv --no-hosts --local=/cluster.local/ -H /etc/kubernetes/hosts
        """)

    def _add_objects(self):
        """Add what a storage provisioner would, and the pods' route to the API server."""
        items = [
            {
                "apiVersion": "discovery.k8s.io/v1",
                "kind": "EndpointSlice",
                "metadata": {"name": "tunnel", "labels": {"kubernetes.io/service-name": "kubernetes"}},
                "addressType": "IPv4",
                "endpoints": [{"addresses": [self.guest.address]}],
                "ports": [{"name": "https", "port": 6443}],
            }
        ]
        worker = {"key": "kubernetes.io/hostname", "operator": "In", "values": [WORKER]}
        for number in range(3):
            spec = {
                "capacity": {"storage": "100Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": f"/srv/volume-{number}"},  # Unlike hostPath, this kind honors fsGroup.
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [worker]}]}},
            }
            items += [
                {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"v{number}"}, "spec": spec}
            ]
        self.guest.run("mkdir /srv/volume-{0,1,2}")
        self.run("kubectl", "create", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    def publish_names(self, stop):
        """Keep dnsmasq's records equal to the Services and their ready endpoints, until the event `stop` is set."""
        published = ""
        while not stop.wait(1):
            addresses = {each["metadata"]["name"]: each["spec"]["clusterIP"] for each in self.objects("services")}
            records = [(address, name) for name, address in addresses.items() if address != "None"]
            for endpoints in self.objects("endpoints"):
                if addresses.get(name := endpoints["metadata"]["name"]) == "None":
                    for pod in (pod for each in endpoints.get("subsets", ()) for pod in each.get("addresses", ())):
                        records += [(pod["ip"], name), (pod["ip"], f"{pod.get('hostname')}.{name}")]
            if (text := "".join(f"{ip} {name}.default.svc.cluster.local\n" for ip, name in records)) != published:
                self.guest.run("cat > /etc/kubernetes/hosts; systemctl kill -s HUP dns", published := text)


@contextmanager
def running_kubernetes(directory, guest):
    with ExitStack() as stack:
        kubernetes, stop = Kubernetes(directory, guest, stack), threading.Event()
        (thread := threading.Thread(target=kubernetes.publish_names, args=(stop,))).start()
        stack.callback(thread.join)
        stack.callback(stop.set)
        yield kubernetes
