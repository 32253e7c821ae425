"""What the chart's job does in place of an operator with folders: it creates the Secrets, restores and scales.

    NAME           the default user's password, unless the value existingSecret names another Secret
    NAME-folders   the folders and the jobs' progress. The next two Secrets are derived from it.
    NAME-members   the members' files
    NAME-archive   the archiver's files

Safety: Helm renders none of these, so no upgrade, rollback or uninstallation changes them. The folders are stored
before anything acts on them, so a job may be stopped at any moment.
"""

from __future__ import annotations

import os
import re
import secrets
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from http.client import HTTPException
from pathlib import Path
from threading import Thread
from typing import Any, Final

from kvclient import TLS
from kvclient.credentials import Credentials
from kvnode.access.certificates import CA_DAYS
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.live_cluster import INFO_TIMEOUT_S, LiveCluster
from kvnode.admin.cluster.retrying import Retrier
from kvnode.admin.errors import Denied, Failure, NoAnswer, Refusal
from kvnode.admin.installation.editing import with_settings
from kvnode.admin.installation.layout import DEFAULT_ROOT, Layout
from kvnode.admin.installation.lineage import id_of
from kvnode.admin.kubernetes import delivery
from kvnode.admin.kubernetes.api import Api, Request
from kvnode.admin.kubernetes.pod_folders import HOLD, PodFolders, Site
from kvnode.admin.kubernetes.scaling import scale_to
from kvnode.admin.kubernetes.stored_folders import Progress, create_folders, pack, unpack
from kvnode.admin.members.changes import MemberSteps
from kvnode.admin.members.folders import Folders
from kvnode.admin.system import REAL_SYSTEM
from kvnode.config.config import Config
from kvnode.config.parsing import parse_password

POLL_S: Final = 1
SCALE_S: Final = 30
"""After this long, an unfinished change of members gives the update of the pods a turn."""
START_S: Final = 120


class Log:
    """The job's output, as a Reporter. It has no progress bars, and does not repeat what it is waiting for."""

    def __init__(self) -> None:
        self._printed: set[str] = set()

    def note(self, text: str) -> None:
        if text not in self._printed:
            self._printed.add(text)
            print(text)

    warn = note

    def progress(self, what: str, total_bytes: int = 0) -> AbstractContextManager[Log]:
        self.note(what)
        return nullcontext(self)

    def add(self, count: int) -> None:
        pass

    def of(self, bytes_done: int, bytes_total: int) -> None:
        pass


class Release:
    """One run of the job named `job`. `values` is the variable RELEASE of templates/update.yaml.

    A Refusal fails the job for good. After any other error, Kubernetes starts it again."""

    def __init__(self, request: Request, values: Mapping[str, Any], job: str) -> None:
        self._values, self._job, self._name = values, job, values["name"]
        self._api, self._log = Api(request, self._name), Log()
        self._retrier = Retrier(REAL_SYSTEM, pause_s=POLL_S)
        self._root = Path(tempfile.mkdtemp(), DEFAULT_ROOT)
        self._operator = Layout(self._root).operator
        self._progress = Progress()

    def start(self) -> None:
        """Create what is missing, run a restore that is due, and start a pod for each member."""
        self._stop_if_superseded()
        Thread(target=self._watch_for_later_job, daemon=True).start()
        self._load()
        self._provide_password()
        name, arguments = self._values["restoreName"], self._values["restoreArguments"]
        interrupted = self._progress.restoring
        if interrupted:
            self._undo_restore()
        if name and name == interrupted:
            self._restore(name, arguments)
        elif self._progress.is_restore_due(name, arguments, self._name):
            self._require_consent()
            self._restore(name, arguments)
        else:
            self._progress.has_started = True
            self._push()

    def scale(self) -> bool:
        """Work on the members for a while. Return whether their number is right."""
        cluster = LiveCluster(self._connector(), self._addresses(), SCALE_S, self._log.warn)
        folders = Folders(self._root, self._log, _ignore, (), CA_DAYS)  # Its instructions are for machines.
        try:
            changes = MemberSteps(cluster, folders, self._log, _ignore)
            scale_to(self._progress.replicas, self._root, changes, self._push, print)
        except Failure as error:
            self._log.note(f"Waiting for {self._progress.replicas} voters: {error}")
            return False
        # Safety: If a restored cluster's volumes are lost, its pods must wait for another restore.
        if any(self._progress.restores.values()):
            for config in self._configs():
                file = Layout(self._root).node(config.id).config
                file.write_text(with_settings(file.read_text(), {"join": id_of(config)}))
            self._push()
        return True

    def _stop_if_superseded(self) -> None:
        """`kubectl apply` does not delete an earlier job, which would work toward the earlier values."""
        if (current := self._api.current_job()) != self._job:
            print(f"The job {current} has taken over.", flush=True)
            os._exit(2)

    def _watch_for_later_job(self) -> None:
        for _ in self._retrier.polls():
            with suppress(HTTPException, OSError):
                self._stop_if_superseded()

    # The Secrets

    def _load(self) -> None:
        name, replicas = f"{self._name}-folders", self._values["replicas"]
        if data := self._api.read_secret(name):
            self._progress = unpack(data, self._root)
        # Safety: New certificates would cut the running members off from each other.
        elif self._running_pods():
            raise Refusal(f"the members are running, but the Secret {name} is missing; put it back from your copy")
        else:
            site = Site(self._values["namespace"], self._name)
            create_folders(self._root, site, self._values["image"], replicas or self._progress.replicas)
        self._progress.replicas = replicas or self._progress.replicas

    def _running_pods(self) -> list[Any]:
        pods = [pod for pod in self._api.pods().values() if "deletionTimestamp" not in pod["metadata"]]
        return [pod for pod in pods if pod["status"].get("phase") == "Running"]

    def _provide_password(self) -> None:
        name = self._values["existingSecret"] or self._name
        found = self._api.read_secret(name)
        if found is None and self._values["existingSecret"]:
            self._log.note(f"Waiting for the Secret {name}.")
            found = next(data for _ in self._retrier.polls() if (data := self._api.read_secret(name)) is not None)
        data = {"password": secrets.token_hex(24).encode()} if found is None else found
        try:
            password = parse_password(data.get("password", b"").decode())
        except ValueError as error:
            raise Refusal(f"cannot use the key `password` of the Secret {name}: {error}") from None
        volumes = [volume for pod in self._running_pods() for volume in pod["spec"]["volumes"]]
        used = {volume["secret"]["secretName"] for volume in volumes if volume["name"] == "password"}
        # Safety: An upgrade that forgets or changes existingSecret must not lock the applications out.
        if used and (found is None or used != {name}) and self._is_denied(password):
            if used == {name}:
                raise Refusal(f"the Secret {name} is missing. Create it with the applications' password as `password`")
            raise Refusal(
                f"the members run with the password from the Secret {min(used - {name})}. Set existingSecret as "
                f"before, or put that password into the Secret {name}"
            )
        if found is None:
            self._api.write_secret(name, data)

    def _is_denied(self, password: bytes) -> bool:
        """Go by most members, because a pod that has restarted since a refused upgrade has that upgrade's password."""
        connector, denials = replace(self._connector(), credentials=Credentials(password=password)), 0
        for address in self._addresses():
            try:
                connector.info(address, "raft", INFO_TIMEOUT_S)
                denials -= 1
            except Denied:
                denials += 1
            except NoAnswer:
                pass
        return denials > 0

    def _save(self) -> None:
        try:
            self._api.write_secret(f"{self._name}-folders", pack(self._root, self._progress))
        except (HTTPException, OSError) as error:  # Only a new run can tell what the Secret now has.
            sys.exit(f"Cannot store the folders: {error}")

    def _push(self, *, hold: bool = False) -> None:
        """Store the folders, give the pods their files, and run a pod for each member."""
        folders = PodFolders.read(self._root)
        members = folders.secret_data() | ({HOLD: b""} if hold else {})
        self._save()
        for kind, data in ("members", members), ("archive", folders.archiver_data(keeps_backup_key=False)):
            if self._api.read_secret(name := f"{self._name}-{kind}") != data:
                self._api.write_secret(name, data)
        self._api.scale(folders.replicas)

    # The members

    def _configs(self) -> list[Config]:
        return [config for _, config in sorted(PodFolders.read(self._root).configs.items())]

    def _addresses(self) -> list[str]:
        return [config.me.client_address for config in self._configs()]

    def _connector(self) -> Connector:
        operator = self._operator
        tls = TLS(operator.ca_cert, operator.backup_cert, operator.backup_key)
        return Connector(Credentials(b"admin", operator.password.read_bytes().strip()), tls, tls.context())

    # Restores

    def _require_consent(self) -> None:
        """Refuse to replace a cluster that serves, unless the values allow it. On a terminal, the tool would ask."""
        if self._values["discardWrites"] or not self._progress.has_started:
            return
        for address in self._addresses():
            with suppress(NoAnswer, Denied):
                if self._connector().info(address, "raft replication", INFO_TIMEOUT_S).serving:
                    raise Refusal(
                        "the cluster is serving, and a restore would discard every write that its source lacks. "
                        "Nothing was changed. Stop the applications, and set restore.discardWrites=true. To bring "
                        "keys back while they run, set restore.name= and use `kvnode recover`"
                    )

    def _restore(self, name: str, arguments: str) -> None:
        progress = self._progress
        progress.restores[name] = None
        self._save()
        try:
            words = shlex.split(arguments)
        except ValueError as error:
            raise Refusal(f"restore.arguments: {error}") from None
        self._operator.restore_file.unlink(missing_ok=True)
        self._run_restore(*words, "--again", *["--other-cluster"] * (not progress.has_started))
        if not self._operator.restore_file.exists():
            raise Refusal("restore.arguments has no source; see `kvnode restore --help`")
        progress.restoring = name
        self._restart_pods(hold=True)
        for config in self._configs():
            self._deliver(config, undo=False)
        progress.restores[name], progress.restoring, progress.receivers = arguments, "", []
        progress.has_started = True
        self._restart_pods(hold=False)
        print(f"The restore {name} is done.")

    def _undo_restore(self) -> None:
        """Return to the cluster from before an interrupted restore, whose file was lost with the job's pod."""
        progress = self._progress
        print(f"Undoing the unfinished restore {progress.restoring}.")
        self._run_restore(str(self._operator.restore_file), "--undo")
        self._restart_pods(hold=True)
        for config in self._configs():
            if config.id in progress.receivers:
                self._deliver(config, undo=True)
        receivers, progress.restoring, progress.receivers = progress.receivers, "", []
        if not progress.has_started:
            self._save()
            return
        self._restart_pods(hold=False)
        for config in self._configs():  # Another restore may need their logs.
            for _ in self._retrier.polls(START_S if config.id in receivers else 0):
                with suppress(NoAnswer, Denied):
                    if self._connector().info(config.me.client_address, "raft", INFO_TIMEOUT_S).is_ready:
                        break

    def _run_restore(self, *arguments: str) -> None:
        """Run the step of the admin host, which changes only the folders."""
        operator = self._operator
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("KVNODE_")}
        environment = {"ARCHIVE_LOCATION": ""} | inherited | {"KVCLIENT_NODES": ",".join(self._addresses())}
        options = {"folders": self._root, "user": "admin", "password-file": operator.password}
        options |= {"tls-ca-file": operator.ca_cert, "tls-cert-file": operator.backup_cert}
        options |= {"tls-key-file": operator.backup_key}
        command = ["kvnode", "restore", *arguments, "--yes", *(f"--{name}={value}" for name, value in options.items())]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        # The commands that it suggests are this job's next steps, or name this job's temporary folders.
        print(done.stdout.partition("The folders ")[0].strip())
        print(re.sub(r".*run this instead:\n.*--folders.*", "", done.stderr).strip())
        if done.returncode:
            raise Refusal("`kvnode restore` has failed, and changed nothing. To try again, choose a new restore.name")

    def _restart_pods(self, *, hold: bool) -> None:
        """A running pod would see its new files only after a minute or two."""
        self._push(hold=hold)
        old = self._api.pods()
        for pod in old.values():
            with suppress(FileNotFoundError):
                self._api.delete_pod(pod)
        print("Waiting for the pods to stop.")
        for _ in self._retrier.polls():
            if old.keys().isdisjoint(self._api.pods()):
                return

    def _deliver(self, config: Config, *, undo: bool) -> None:
        for _ in self._retrier.polls():
            try:
                print(delivery.send(config, self._operator.restore_file, partial(self._reached, config.id), undo=undo))
                return
            except OSError as error:
                self._log.note(f"Waiting for the pod of {config.id}: {error}")
            except Refusal as error:
                advice = "upgrade again once that is corrected" if undo else "to cancel, upgrade without `restore`"
                raise Refusal(f"{error}. The members stay stopped; {advice}") from None

    def _reached(self, id: str) -> None:
        if id not in self._progress.receivers:
            self._progress.receivers.append(id)
            self._save()


def _ignore(text: str) -> None:
    pass
