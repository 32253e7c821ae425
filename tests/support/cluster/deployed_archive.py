"""Runs the archiver as its unit and the Compose file define it. deployments.py describes how."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from threading import Event

from kvnode.local.processes import spawn
from tests.support.cluster.containers import ARCHIVE_SCRIPT, COMPOSE, IMAGE_VARIABLES, Compose, archive_script
from tests.support.cluster.deployments import CONFIG, DEPLOY, Deployment, Systemd, manual_commands, unit_values
from tests.support.cluster.harness import HANG_S, eventually

ARCHIVE_UNIT = DEPLOY / "systemd/kvnode-archive.service"


def write_archive_env(deployment: Deployment, location: object, variables: Mapping[str, str]) -> None:
    """Write the manual's file, with `variables` in the place of its keys."""
    shown = dict(line.split()[1].split("=") for line in manual_commands("Set up the archive", "bash"))
    values = {name: value for name, value in shown.items() if "KEY" not in name}
    values |= {"ARCHIVE_LOCATION": str(location), **variables}
    lines = [f"export {name}={shlex.quote(value)}\n" for name, value in values.items()]
    (deployment.operator / "archive.env").write_text("".join(lines))


def archive_greeting(deployment: Deployment, greeting: str) -> None:
    """Write a value, and wait until the archiver has reported it."""
    id = deployment.ids[0]
    deployment.client(id, **deployment.credentials).set("greeting", greeting)
    # A follower can pass on the reply before it learns of the commit.
    seq = max(deployment.info(each).get("commit_seq", 0) for each in deployment.ids)

    def is_archived() -> bool:
        return any(deployment.info(each, "all").get("archive_seq", 0) >= seq for each in deployment.ids)

    eventually(is_archived, f"{greeting!r} is archived", 60, poll_s=0.2)


class Archiver:
    """Restarts a command whenever it exits. Each start copies the current files to `folder`."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.folder, self.log = directory / "archiver-files", directory / "archive.out"
        self.log.touch()
        self._running = stack.enter_context(ExitStack())

    def start(self, command: Sequence[str], environment: dict[str, str], files: Mapping[str, Path]) -> None:
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir()
        stopping = Event()

        def run() -> None:
            while not stopping.wait(0.5):
                for name, source in files.items():
                    shutil.copy(source, self.folder / name)
                with self.log.open("ab") as log:
                    process = spawn(command, cwd="/", env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
                while process.poll() is None and not stopping.wait(0.1):
                    pass
                process.terminate()
                process.wait(HANG_S)

        self._running.callback(self._running.enter_context(ThreadPoolExecutor(1)).submit(run).result)
        self._running.callback(stopping.set)

    def stop(self) -> None:
        self._running.close()

    def files(self) -> set[str]:
        return {path.name for path in self.folder.iterdir()}


class ArchivedMachines(Systemd):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.archiver = Archiver(directory, self._reservations)
        self.replacements |= {"/etc/kvnode-archive": f"{directory}/etc-archive", "/etc/systemd/system": str(directory)}

    def logs(self) -> dict[str, str]:
        return super().logs() | {"archive": self.archiver.log.read_text()}

    def perform(self, line: str) -> None:
        if line == "systemctl daemon-reload":
            return
        if line not in ("systemctl enable --now kvnode-archive", "systemctl restart kvnode-archive"):
            super().perform(line)
            return
        unit = self.directory / ARCHIVE_UNIT.name
        (start,) = unit_values("ExecStart", unit)
        assert not re.search(r"[$%\\]", start.replace("$$", "")), "systemd would expand this"
        assert unit_values("Restart", unit) == ["always"]
        credentials = [self.local(each).split(":") for each in unit_values("LoadCredential", unit)]
        self.archiver.start(
            [*self.prefixes.get("archive", []), *shlex.split(self.local(start.replace("$$", "$")))],
            self._environment | {"CREDENTIALS_DIRECTORY": str(self.archiver.folder)},
            {name: Path(path) for name, path in credentials},
        )


class ArchivedCompose(Compose):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.archiver = Archiver(directory, self._reservations)
        self.definitions = [COMPOSE]  # compose.yaml, and any override of the archiver's secrets

    def logs(self) -> dict[str, str]:
        return super().logs() | {"archive": self.archiver.log.read_text()}

    def perform(self, line: str) -> None:
        super().perform(line)
        service = COMPOSE["services"]["archive"]
        is_on = f"COMPOSE_PROFILES={service['profiles'][0]}\n" in (self.working_directory / ".env").read_text()
        if line == "docker compose stop":
            self.archiver.stop()
        elif line.startswith("docker compose up ") and is_on:
            script = archive_script(self.archiver.folder)
            files = {
                each["target"]: definition["secrets"][each["source"]]["file"]
                for definition in self.definitions
                for each in definition["services"]["archive"]["secrets"]
            }
            self.archiver.start(
                [word.replace(ARCHIVE_SCRIPT, script) for word in service["entrypoint"]],
                self._environment | self.inner_names.environment | IMAGE_VARIABLES | service["environment"],
                {str(Path(at).relative_to(CONFIG)): self.working_directory / file for at, file in files.items()},
            )
