"""The chart under a real kubelet, with its own probes, security contexts and resources."""

import shutil

import pytest

from tests.machines.docker import IMAGE, SIZE, disk_with_image
from tests.machines.guest import running_guests
from tests.machines.kubernetes import PROGRAMS, running_kubernetes
from tests.support.releases import ROOT

pytestmark = pytest.mark.skipif(not all(map(shutil.which, PROGRAMS)), reason=f"needs {', '.join(PROGRAMS)}")

APPLICATION = f"""
apiVersion: v1
kind: Pod
metadata: {{name: application}}
spec:
  containers:
    - name: application
      image: {IMAGE}
      command: [sleep, infinity]
      env: [{{name: REDISCLI_AUTH, valueFrom: {{secretKeyRef: {{name: jobs-kvnode, key: password}}}}}}]
"""
MEMBERS = [f"pod/jobs-kvnode-{number}" for number in range(3)]


@pytest.fixture
def kubernetes(tmp_path, disk):
    with (
        running_guests(tmp_path, disk_with_image(disk), [1], **SIZE) as (guest,),
        running_kubernetes(tmp_path / "control-plane", guest) as kubernetes,
    ):
        yield kubernetes
        print(kubernetes.run("kubectl", "get", "pods,events"))


@pytest.mark.slow
def test_one_helm_command_gives_three_members_that_survive_a_deleted_pod(kubernetes):
    def kubectl(*arguments, **options):
        return kubernetes.run("kubectl", *arguments, **options)

    def ask(command):
        return kubectl("exec", "application", "--", "redis-cli", "-h", "jobs-kvnode", *command.split()).strip()

    kubernetes.run("helm", "install", "jobs", ROOT / "deploy/helm", "--set", f"image={IMAGE}")
    kubectl("create", "-f", "-", input=APPLICATION)
    kubernetes.wait_until("Ready", "pod/application", *MEMBERS)
    kubectl("wait", "--for=condition=Complete", "--timeout=500s", "job", "--all")
    assert ask("set greeting hello") == "OK"
    assert "NOAUTH" in kubectl(
        "exec", "application", "--", "env", "-i", "/usr/bin/redis-cli", "-h", "jobs-kvnode", "dbsize"
    )

    process = kubectl("exec", MEMBERS[0], "-c", "kvnode", "--", "cat", "/proc/1/status", "/proc/1/mounts")
    for expected in "Uid:\t10001", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2", " / overlay ro,":
        assert expected in process

    kubectl("delete", MEMBERS[0])
    assert ask("append greeting !") == "6"
    kubernetes.wait_until("Ready", *MEMBERS)
    assert "3 of 3 members up" in kubectl("exec", MEMBERS[0], "--", "kvnode", "status", "--wait=300", "--timeout=10")
    assert ask("get greeting") == "hello!"
    restarts = [
        each["restartCount"] for pod in kubernetes.objects("pods") for each in pod["status"]["containerStatuses"]
    ]
    assert set(restarts) == {0}, "a probe has restarted a container"
