"""Replaces the StatefulSet's outdated pods, and exits once all pods are current and available.

A StatefulSet's own rolling update cannot do this. With the policy Parallel, it stops a pod while another is down. With
OrderedReady, it starts no second pod until the first is ready, which needs a quorum.

This uses the Eviction API, so the PodDisruptionBudget also refuses to stop a pod at the same moment as a drain.

With the operator's folders, this must run in the image of 0.6.0 too. Without them, it also calls the image's `Release`.
"""

import json
import os
import signal
import ssl
import sys
import time
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

from kvnode.config.config import ConfigError, load

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
NAME = os.environ.get("NAME", "kvnode")
STATEFUL_SET = f"/apis/apps/v1/namespaces/{{}}/statefulsets/{NAME}"
PODS = "/api/v1/namespaces/{}/pods"
POLL_S = 1
TIMEOUT_S = 30
SETTLE_S = 10


def request(method: str, path: str, body: object = None) -> Any:
    """The token is read each time, because the kubelet renews it."""
    token, namespace = ((ACCOUNT / name).read_text() for name in ("token", "namespace"))
    address = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ACCOUNT / "ca.crt")
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    with closing(HTTPSConnection(*address, timeout=TIMEOUT_S, context=context)) as connection:
        connection.request(method, path.format(namespace), json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        if response.status >= 300:
            kind = FileNotFoundError if response.status == 404 else HTTPException
            raise kind(response.read().decode(errors="replace").strip())
        return json.load(response)


def check_settings() -> None:
    """The placeholders stand for a member's own files, which this pod does not have."""
    placeholders = dict.fromkeys(("id", "tls_cert_file", "tls_key_file", "tls_ca_file"), "A")
    faults: list[str] = []
    try:
        load(placeholders, {**os.environ, "KVNODE_CONFIG": ""}, warn=faults.append)
    except ConfigError as error:
        faults += error.faults
    if faults:
        print(f"No pod was restarted, because the settings are invalid: {'; '.join(faults)}")
        print("Correct them and upgrade again now, because a pod that restarts would get them.")
        sys.exit(2)


def start_missing_pods() -> None:
    """A new StatefulSet has one replica, and one that was scaled down by hand would hide that members are down."""
    scale, replicas = request("GET", f"{STATEFUL_SET}/scale"), int(os.environ["REPLICAS"])
    if scale["spec"].get("replicas", 0) < replicas:
        del scale["metadata"]["resourceVersion"]  # A change of the status is no conflict.
        request("PUT", f"{STATEFUL_SET}/scale", scale | {"spec": {"replicas": replicas}})


def is_ready(pod: Any) -> bool:
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def evict(pod: Any) -> None:
    name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
    request("POST", f"{PODS}/{name}/eviction", eviction | {"deleteOptions": {"preconditions": {"uid": uid}}})


def advance(ready_at: dict[str, float], now_s: float) -> str:
    """Evict the pods that may stop now. Return a line for the log, or "" once the update is finished.

    `ready_at` keeps the time at which each pod was last seen ready, or else first seen."""
    stateful_set = request("GET", STATEFUL_SET)
    status = stateful_set["status"]
    if status.get("observedGeneration") != stateful_set["metadata"]["generation"]:
        return "Waiting for the StatefulSet's controller."
    listed = request("GET", f"{PODS}?labelSelector=app.kubernetes.io/name={NAME}")["items"]
    pods = {pod["metadata"]["name"]: pod for pod in listed}
    names = [f"{NAME}-{number}" for number in range(stateful_set["spec"]["replicas"])]
    down = [name for name in names if name not in pods or not is_ready(pods[name])]
    ready_at.update({name: now_s for name in names if name not in down or name not in ready_at})
    outdated = [
        name
        for name in names
        if name in pods and pods[name]["metadata"]["labels"]["controller-revision-hash"] != status["updateRevision"]
    ]
    # Safety: The update may be what keeps a current pod down, so it must not spread, even to other pods that are down.
    if waiting := [name for name in down if name not in outdated]:
        return f"Waiting for {', '.join(waiting)} to be ready."
    # Safety: No pod is ready during an election. Replacing them all would spread a bad update to every member.
    if len(down) > 1 and any(now_s - ready_at[name] < SETTLE_S for name in down):
        return f"Waiting to see whether {', '.join(down)} stay down."
    if not down and status.get("availableReplicas", 0) < len(names):
        return "Waiting for minReadySeconds."
    chosen = down or outdated[-1:]  # The update may be what repairs the pods that are down.
    for name in chosen:
        evict(pods[name])
    return f"Replacing {', '.join(chosen)}." if chosen else ""


def start_release() -> Callable[[], bool]:
    """Create the Secrets and restore. Return a function that scales, and says whether that is finished."""
    try:
        from kvnode.admin.errors import Refusal
        from kvnode.admin.kubernetes.release import Release
    except ModuleNotFoundError as error:
        print(f"No pod was restarted, because these values need an image of kvnode 0.7.0 or newer: {error}")
        sys.exit(2)
    try:
        release = Release(request, json.loads(os.environ["RELEASE"]), os.environ["JOB"])
        release.start()
    except Refusal as error:
        print(f"The update has stopped: {error}")
        sys.exit(2)
    return release.scale


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))  # As PID 1, the process would ignore it.
    check_settings()
    scale = start_release() if "RELEASE" in os.environ else None
    if not scale:
        start_missing_pods()
    previous = ""
    ready_at: dict[str, float] = {}
    while True:
        try:
            # These take turns, because each may remove what the other waits for, such as a broken pod.
            if scale and scale():
                scale = None
            line = advance(ready_at, time.monotonic())
        except (HTTPException, OSError) as error:
            line = f"Waiting for the API server: {error}"
        if not line and not scale:
            break
        if line and line != previous:
            print(previous := line)
        time.sleep(POLL_S)
    print("All pods are up to date.")


if __name__ == "__main__":
    main()
