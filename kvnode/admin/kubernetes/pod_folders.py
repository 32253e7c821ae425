"""The folders of a cluster of pods. They are those of `kvnode init`, with the chart's values in operator/values.yaml.

A member's hostname says which pod runs it. Its id is the pod's name, with a suffix if the pod had a member before.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from itertools import chain, count
from pathlib import Path
from typing import Final

from kvnode.access.rules import as_utf8
from kvnode.admin.errors import Refusal
from kvnode.admin.installation.creating import configure, write_chart_values, write_folders
from kvnode.admin.installation.layout import Layout
from kvnode.admin.security.acl_file import AclFile
from kvnode.config.config import Config
from kvnode.config.members import Member, parse_member
from kvnode.runtime.tls.contexts import TlsError, load_tls

_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
NAME: Final = "kvnode"
"""The name of the Secret and of the StatefulSet, if the operator has the folders."""
HOLD: Final = "hold"
"""While the members' Secret has this key, a new pod stays in the init container of the same name."""


@dataclass(frozen=True, slots=True)
class Site:
    """Where a cluster's pods are. `name` is that of the StatefulSet and of the clients' Service."""

    namespace: str
    name: str = NAME

    @property
    def headless_service(self) -> str:
        return "members" if self.name == NAME else f"{self.name}-members"

    def pod(self, number: int) -> str:
        return f"{self.name}-{number}"

    def member(self, id: str, number: int) -> Member:
        port = 3000 if self.name == NAME else 6379
        return parse_member(f"{id}={self.pod(number)}.{self.headless_service}.{self.namespace}.svc:{port}")


def place_of(member: Member) -> tuple[Site, int]:
    """Return the site and the number of the member's pod. Raises Refusal."""
    if not (found := re.fullmatch(rf"({_LABEL})-([0-9]+)\.(?:\1-)?members\.({_LABEL})\.svc(\..+)?", member.host)):
        raise Refusal(f"{member.id} is at {member.host}, which is not a pod of the chart; check --folders")
    return Site(found[3], found[1]), int(found[2])


def create(
    out: Path,
    namespace: str,
    image: str,
    replicas: int,
    hosts: Sequence[str],
    days: int,
    ca_days: int,
    name: str = NAME,
) -> None:
    if not re.fullmatch(_LABEL, namespace):
        raise Refusal(f"--namespace: {namespace!r} is not a name of up to 63 lowercase letters, digits and dashes")
    if not re.fullmatch(r"[!-~]+", image):
        raise Refusal(f"--image: {image!r} is not the name of an image")
    site = Site(namespace, name)
    cluster = ",".join(str(site.member(site.pod(number), number)) for number in range(replicas))
    configs = configure(cluster, "/var/lib/kvnode", listen="", cluster_name="", http="0.0.0.0:8080")
    domains = namespace, f"{namespace}.svc", f"{namespace}.svc.cluster.local"
    # A later member inherits the hosts that all certificates share, so the pods' other names are wildcards.
    shared = [name, *(f"{each}.{domain}" for each in (name, f"*.{site.headless_service}") for domain in domains)]
    write_folders(out, configs, [*shared, *hosts], days, ca_days, entry=f"localhost:{configs[0].me.client_port}")
    write_chart_values(out, namespace, image)


@dataclass(frozen=True, slots=True)
class PodFolders:
    """The operator's files for a cluster in Kubernetes.

    `configs` has the settings of each pod that has a folder, by the pod's number."""

    layout: Layout
    site: Site
    cluster_name: str
    configs: dict[int, Config]

    @classmethod
    def read(cls, root: Path) -> PodFolders:
        """Read the folders in `root`. Raises ConfigError or Refusal."""
        configs: dict[int, Config] = {}
        layout = Layout(root)
        for folder in layout.node_directories():
            config = folder.load()
            site, number = place_of(config.me)
            if number in configs or folder.path != layout.node(config.id).path:
                raise Refusal(f"{folder.path} is a second or misnamed folder for the pod {site.pod(number)}")
            configs[number] = config
        clusters = {(place_of(config.me)[0], config.cluster_name) for config in configs.values()}
        if len(clusters) != 1:
            raise Refusal(f"{root} does not have the folders of one cluster; source its env.sh, or pass --folders")
        return cls(layout, *clusters.pop(), configs)

    @property
    def replicas(self) -> int:
        return max(self.configs) + 1

    def earlier_names(self) -> set[str]:
        """Return the cluster's names from before its restores."""
        return {config.cluster_name for config in self.layout.earlier_configs()}

    def member_for(self, number: int, removed: Collection[str]) -> Member:
        """Return the pod's member. A new one has an unused id, so it gets its own certificate and data directory."""
        if number in self.configs:
            return self.configs[number].me
        ids = chain([pod := self.site.pod(number)], (f"{pod}-v{version}" for version in count(2)))
        return self.site.member(next(id for id in ids if id not in removed and not self.layout.knows(id)), number)

    def archiver_needs(self) -> list[Path]:
        """Return the files without which the archiver cannot run.

        Safety: These grant no access once the user `archive` is removed. backup.key would still open the peer port."""
        operator = self.layout.operator
        return [operator.archive_environment, operator.archive_password, operator.ca_cert]

    def archiver_data(self, *, keeps_backup_key: bool) -> dict[str, bytes]:
        """Return those of the archiver's files that exist, or none if the cluster has no archiver. Raises Refusal."""
        operator = self.layout.operator
        if not operator.archive_environment.exists() and not operator.archive_password.exists():
            return {}
        paths = [*self.archiver_needs(), operator.archiver_cert, operator.archiver_key]
        paths += [operator.backup_cert, operator.backup_key] if keeps_backup_key else []
        try:
            return {path.name: path.read_bytes() for path in paths if path.exists()}
        except OSError as error:
            raise Refusal(f"cannot read {error.filename}: {error.strerror}") from None

    def secret_data(self) -> dict[str, bytes]:
        """Return the files for the pods. Raises Refusal if a node could not use them.

        Safety: The CA's key and the local users' passwords stay out of the members' pods."""
        ca_cert, users = self.layout.operator.ca_cert, self.layout.operator.users
        paths = {path.name: path for path in (ca_cert, users)}
        for number, config in self.configs.items():
            folder = self.layout.node(config.id)
            paths |= {self.site.pod(number) + path.suffix: path for path in (folder.config, folder.cert, folder.key)}
        try:
            data = {key: path.read_bytes() for key, path in paths.items()}
            for config in self.configs.values():
                load_tls(replace(config, tls_ca_file=str(ca_cert)))
        except OSError as error:
            raise Refusal(f"cannot read {error.filename}: {error.strerror}") from None
        except TlsError as error:
            raise Refusal(str(error)) from None
        if not AclFile(users).users:
            raise Refusal(f"{users} has no users")
        if re.search(rb"""\s["']?[<>]\S""", as_utf8(data[users.name])):
            raise Refusal(f"{users} has a password in plain text; write # and its SHA-256 hash instead")
        if b"PRIVATE KEY" in data[ca_cert.name]:
            raise Refusal(f"{ca_cert} contains a private key; keep only certificates in it")
        return data | {"replicas": str(self.replicas).encode()}
