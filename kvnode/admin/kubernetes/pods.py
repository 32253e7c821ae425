"""Brings the pods in line with the folders. Each step follows from the current state, so it can be repeated."""

from __future__ import annotations

import json
import re
import tomllib
from base64 import b64decode
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from kvnode.admin.cluster.retrying import Retrier
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.installation.layout import BACKUP_KEY, CA_CERT
from kvnode.admin.kubernetes.kubectl import Kubectl
from kvnode.admin.kubernetes.pod_folders import HOLD, NAME, PodFolders, place_of
from kvnode.admin.restore import restore_file
from kvnode.admin.system import REAL_SYSTEM
from kvnode.config.parsing import decode_file

ARCHIVER: Final = "kvnode-archive"
"""The name of the archiver's Secret and Deployment."""
START_TIMEOUT_S: Final = 600
POLL_S: Final = 1


class Pods:
    """The Secrets and the StatefulSet of one cluster, and the folders that they should match."""

    def __init__(self, root: Path, say: Callable[[str], None]) -> None:
        """Read the folders and the objects in Kubernetes.

        Raises Refusal unless the folders are valid and belong to the Secret in kubectl's current context."""
        self._folders, self._say = PodFolders.read(root), say
        self._site = self._folders.site
        if self._site.name != NAME:
            raise Refusal(f"{root} is a copy of the Secret {self._site.name}-folders; use `helm upgrade` instead")
        self._restore_file = self._folders.layout.operator.restore_file
        self._wanted = self._folders.secret_data()
        self._kubectl = Kubectl(self._site.namespace)
        # The image of 0.5.0 does not start without backup.key, so a Secret that has it keeps it.
        has_backup_key = BACKUP_KEY in self._kubectl.get("secret", ARCHIVER).get("data", {})
        self._archiver_files = self._folders.archiver_data(keeps_backup_key=has_backup_key)
        self._retrier = Retrier(REAL_SYSTEM, pause_s=POLL_S)
        secret = self._kubectl.get("secret", NAME)
        self._version = secret.get("metadata", {}).get("resourceVersion", "")
        self._found = {key: b64decode(value) for key, value in secret.get("data", {}).items()}
        self._names = {each.get("cluster_name", "") for each in _settings(self._found).values()}
        self._is_installed = bool(self._kubectl.get("statefulset", NAME))
        # Safety: Another cluster's files would lock its clients out, and outdated ones would stop its newer members.
        if secret and not _certificates(self._found) & _certificates(self._wanted):
            raise Refusal(
                f"the Secret in the namespace {self._site.namespace} has another CA than {root}, so it belongs to "
                "another cluster; check kubectl's context"
            )
        for id in _settings(self._found):
            if not self._folders.layout.knows(id):
                raise Refusal(f"{root} is outdated, because it has no folder for the member {id}")

    def require_chart(self) -> None:
        if not self._is_installed:
            raise Refusal(
                f"the namespace {self._site.namespace} has no StatefulSet {NAME}; check kubectl's context, or "
                "install the chart"
            )

    def push(self) -> None:
        """Write the Secrets, and run a pod for each folder."""
        if self._needs_restore():
            advice = "use the current folders" if self._found else f"delete {self._restore_file}"
            raise Refusal(
                f"the pods do not run the cluster {self._folders.cluster_name}. To finish a restore, run `kvnode "
                f"kubernetes restore`. Otherwise {advice}"
            )
        before, after = _settings(self._found), _settings(self._wanted)
        if self._is_installed and any(before[id] != after[id] for id in before.keys() & after.keys()):
            self._kubectl.run("rollout", "restart", f"statefulset/{NAME}")  # This only marks the pods as outdated.
            self._say("A kvnode.toml has changed. Run `helm upgrade` to restart the pods with it.")
        self._apply(self._wanted)
        self._say(f"Pushed the files of {', '.join(after)}.")
        self._push_archiver()
        self._report_gaps()

    def restore(self, *, undo: bool) -> None:
        """Stop all nodes, run `kvnode restore` on each volume, and start them."""
        self.require_chart()
        new = self._check_restore(undo=undo)
        if not self._needs_restore():
            self._say(f"The pods already run the cluster {self._folders.cluster_name}.")
            return
        self._apply(self._wanted | {HOLD: b""})
        self._push_archiver()
        self._replace_pods()
        for pod in [self._site.pod(place_of(member)[1]) for member in new.members]:
            self._wait_until_held(pod)
            command = ["kvnode", "restore", "-", *["--undo"] * undo]
            with self._restore_file.open("rb") as file:
                printed = self._kubectl.run("exec", "-i", pod, "-c", HOLD, "--", *command, stdin=file)
            self._say(printed.partition("\n")[0])  # The next steps that follow are for machines.
        self._apply(self._wanted)
        self._replace_pods()  # A running pod would see the change only after a minute or two.
        self._say("The pods are starting. Restart the port-forward, and source env.sh again.")
        self._report_gaps()

    def _check_restore(self, *, undo: bool) -> restore_file.NewCluster:
        try:
            with self._restore_file.open("rb") as file:
                new = restore_file.read_header(file)
        except OSError as error:
            raise Refusal(f"cannot read {self._restore_file}: {error.strerror}; run `kvnode restore` first") from None
        resume = f"kvnode restore {self._restore_file}"
        if undo == (new.name == self._folders.cluster_name):
            raise Refusal(f"the folders are not prepared for this; first run `{resume}{' --undo' * undo}`")
        # Safety: An outdated copy of the folders must not replace a later restore and its writes.
        if later := self._names - {new.name, self._folders.cluster_name, *self._folders.earlier_names()}:
            raise Refusal(f"{self._folders.layout.root} is outdated, because the pods run the cluster {min(later)}")
        if undo and new.name in self._names and HOLD not in self._found:
            raise Refusal(f"the restored cluster has started, so it is too late; return to it with `{resume}`")
        return new

    def _needs_restore(self) -> bool:
        """Whether the folders describe a cluster that the pods can only get through a restore.

        Safety: Without the restored data, empty pods would found an empty cluster with the restored one's name."""
        if not self._found:
            return self._restore_file.exists()
        return HOLD in self._found or self._names != {self._folders.cluster_name}

    def _apply(self, data: Mapping[str, bytes]) -> None:
        """Write the Secret, and scale the StatefulSet.

        The version makes the write fail if somebody else has changed the Secret since it was checked."""
        self._version = self._kubectl.write_secret(NAME, data, self._version)
        if self._is_installed:
            self._kubectl.run("scale", f"statefulset/{NAME}", f"--replicas={self._folders.replicas}")

    def _push_archiver(self) -> None:
        """Write the archiver's Secret.

        The archiver reads its files only at its start. An annotation restarts it once for each version of them."""
        if missing := [path for path in self._folders.archiver_needs() if path.name not in self._archiver_files]:
            if self._archiver_files:
                name = missing[0].relative_to(self._folders.layout.root)
                self._say(f"The archiver's files were not pushed, because {name} is missing.")
            return
        version = self._kubectl.get("secret", ARCHIVER).get("metadata", {}).get("resourceVersion", "")
        version = self._kubectl.write_secret(ARCHIVER, self._archiver_files, version)
        if self._kubectl.get("deployment", ARCHIVER):
            patch = {"spec": {"template": {"metadata": {"annotations": {"kvnode/files": version}}}}}
            self._kubectl.run("patch", "deployment", ARCHIVER, "--patch", json.dumps(patch))
            self._say("Pushed the archiver's files. It restarts if they have changed.")
        else:
            self._say("Pushed the archiver's files. To start it, set the value archive.replicas to 1.")
        if BACKUP_KEY in self._archiver_files:
            self._say(
                "The archiver still has backup.key, which cannot be revoked. Once its image is newer than 0.5.0, run "
                f"`kubectl -n {self._site.namespace} delete secret {ARCHIVER}`, and push again. If the nodes "
                "require client certificates, first see docs/reference/ARCHIVER_ACCESS.md."
            )

    def _replace_pods(self) -> None:
        """Delete the pods, and wait until they are gone.

        They are told apart by UID, because the StatefulSet recreates them under the same names."""
        pods = "pods", f"--selector=app.kubernetes.io/name={NAME}"

        def uids() -> set[str]:
            return set(self._kubectl.run("get", *pods, "--output=jsonpath={.items[*].metadata.uid}").split())

        self._say("Waiting for the pods to stop.")
        old = uids()
        self._kubectl.run("delete", *pods, "--wait=false")
        for _ in self._retrier.polls():
            if old.isdisjoint(uids()):
                return

    def _wait_until_held(self, pod: str) -> None:
        for _ in self._retrier.polls(START_TIMEOUT_S):
            statuses = self._kubectl.get("pod", pod).get("status", {}).get("initContainerStatuses", [])
            if any(each["name"] == HOLD and "running" in each["state"] for each in statuses):
                return
        raise Failure(f"{pod} did not start; see `kubectl describe pod {pod}`, and run the command again")

    def _report_gaps(self) -> None:
        replicas = self._folders.replicas
        if gaps := [self._site.pod(number) for number in range(replicas) if number not in self._folders.configs]:
            self._say(f"There is no member for {', '.join(gaps)} until you run `kvnode kubernetes scale {replicas}`.")


def _certificates(data: Mapping[str, bytes]) -> set[bytes]:
    """Return the CA certificates in a Secret's data. The file has two while the CA is being changed."""
    return set(re.findall(rb"BEGINCERTIFICATE-+([^-]+)", b"".join(data.get(CA_CERT, b"").split())))


def _settings(data: Mapping[str, bytes]) -> dict[str, dict[str, Any]]:
    """Return the contents of each kvnode.toml, by member id."""
    try:
        files = [tomllib.loads(decode_file(text)) for key, text in data.items() if key.endswith(".toml")]
        return {str(each["id"]): each for each in files}
    except (KeyError, ValueError) as error:
        raise Refusal(f"the Secret {NAME} has invalid settings ({error}); delete it, and push again") from None
