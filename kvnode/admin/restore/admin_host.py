"""The step on the admin host: prepares a restore for the folders of `kvnode init`, and updates them."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from kvclient.cluster.node_info import NO_INFO, NodeInfo, newest_roster
from kvclient.cluster.view import Answer, ClusterView
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.live_cluster import LiveCluster
from kvnode.admin.cluster.survey import Seed, Survey, refuse_denials
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.installation import editing, push_script
from kvnode.admin.installation.instructions import shell_path
from kvnode.admin.installation.layout import CONFIG, Layout, folder_name
from kvnode.admin.installation.lineage import Installation
from kvnode.admin.reporter import Reporter
from kvnode.admin.restore.comparison import Comparison
from kvnode.admin.restore.newer_writes import NewerWrites, between
from kvnode.admin.restore.own_archive import OwnArchive, archived_end
from kvnode.admin.restore.prepare import Prepared, Review, prepare
from kvnode.admin.restore.restore import RestoreRequest
from kvnode.admin.restore.restore_file import NewCluster, past_restores
from kvnode.admin.restore.settings_files import edit_files, revert_file, with_new_cluster
from kvnode.admin.restore.survivors import fetch_logs
from kvnode.admin.restore.swap import rename_durably, too_late_to_undo
from kvnode.admin.restore.unfinished import has_run
from kvnode.admin.restore.user_changes import lost_user_changes
from kvnode.admin.security.cluster_acl import ClusterAcl
from kvnode.admin.staging import staging_directory
from kvnode.config.members import Member, is_loopback, parse_members

TIMEOUT_S = 3.0


class AdminHost:
    """The machine with the folders of `kvnode init`, from which the operator restores a cluster.

    Its methods raise Failure, ConfigError, LogError, BadRecord or OSError."""

    def __init__(self, root: Path, connector: Connector, addresses: Sequence[str], reporter: Reporter) -> None:
        if not Layout(root).nodes() or not (installation := Installation(root)).configs:
            raise Refusal(f"{root} has no node folders; pass the directory that `kvnode init` wrote with --folders")
        self._installation = installation
        self.file = installation.operator.restore_file
        self._root, self._environment = root, installation.operator.environment
        self._configs, lineage = installation.configs, installation.lineage
        past = past_restores(installation).values()
        self._lineage = replace(lineage, identities={each.id: "" for each in past} | {**lineage.identities})
        # env.sh may never have pinned the first cluster, or that of an abandoned restore.
        self._pins = installation.pins() | {each.identity for each in past}
        self._pins |= {each.source_identity for each in past if each.source_id in each.replaces}
        self._connector = connector.pinned_to("")  # The shell may have the pin from before or after a restore.
        self._addresses, self._reporter = addresses, reporter

    def _config_file(self, id: str) -> Path:
        return self._installation.node(id).config

    def _survey(self) -> ClusterView:
        """Ask the running nodes for their state.

        The shell's addresses may be from before a change of members, so the folders' own are tried next."""
        answers: list[Answer] = []
        own = [config.me.client_address for config in self._configs.values()]
        for addresses in self._addresses, [each for each in own if each not in self._addresses]:
            if addresses and all(each.is_silent for each in answers):
                survey = Survey(self._connector, [*map(Seed, addresses)], TIMEOUT_S)
                answers += [*survey.ask_members().answers, *survey.outsiders]
        return ClusterView(answers)

    def _ask_nodes(self, *, must_know: bool) -> dict[str, NodeInfo]:
        """Return INFO raft of the cluster's running nodes by address. Releases up to 0.3.0 report no cluster id."""
        view, known = self._survey(), ("", *self._lineage.identities)
        if must_know:
            refuse_denials(view)
        # During a restore, the nodes belong to two clusters, so the lineage decides which of them count.
        return {each.address: each.info for each in view.answers if each.info.node and each.info.cluster_id in known}

    def why_confirm(self, new: NewCluster, *, is_resumed: bool = False) -> list[str]:
        """Return warnings if the operator may be practicing, or resumes a restore that has become outdated."""
        if {*self._lineage.current} == {new.id} or not new.fits(self._lineage):
            return []
        answers, root = self._survey().answers, self._root.resolve()
        warnings = _written_since(new, [each.info for each in answers]) if is_resumed else []
        may_serve = any(each.info.leader or each.is_denied for each in answers)
        if may_serve or not (Path.cwd().is_relative_to(root) or root.parent == Path.cwd()):
            state = ", which seems to be serving" if may_serve else ""
            warnings.append(
                f"this restore rewrites the folders in {root} to replace their cluster{state}. To practice a restore "
                "or to look at old data, use `kvnode branch`, which changes nothing"
            )
        if is_resumed and (dropped := ", ".join(sorted(self._configs.keys() - new.member_ids))):
            warnings.append(f"this restore drops the members {dropped}")
        return warnings

    def prepare(self, request: RestoreRequest, review: Review) -> Prepared:
        answers = self._ask_nodes(must_know=request.is_quorum_lost)
        members = self._choose_members(request.members, answers)
        ready = {address: info for address, info in answers.items() if info.is_ready}
        silent = self._configs.keys() - {info.node for info in ready.values()}
        if request.is_quorum_lost or any(info.claims_to_lead for info in ready.values()):
            silent.clear()
        around = self._reporter, self._connector, OwnArchive.find(self._root), self._pins
        with staging_directory(self.file) as work:
            if request.is_quorum_lost:
                logs = fetch_logs(self._connector, answers, request, work, self._reporter)
                request = replace(request, sources=[*request.sources, *logs])
            comparison = Comparison(self._lineage, work, *around, ready, silent)
            made = prepare(request, members, comparison, self.file, review)
        if addresses := [at for at, info in answers.items() if info.durable_seq and not request.is_quorum_lost]:
            with suppress(Failure):  # A restore must not depend on the old cluster.
                cluster = LiveCluster(self._connector, addresses, TIMEOUT_S, self._reporter.warn)
                for text in lost_user_changes(
                    ClusterAcl(cluster, lambda _: None, needs_leader=False), made.state.settings
                ):
                    self._reporter.warn(text)
        return made

    def _choose_members(self, ids: Sequence[str], answers: Mapping[str, NodeInfo]) -> tuple[Member, ...]:
        """Return the members of the restored cluster.

        Only a folder's own address is current. A running node knows whether a folder's member was ever added."""
        roster = newest_roster(info for info in answers.values() if info.cluster_id in self._lineage.current)
        ids = ids or roster.voters or list(self._configs)
        if unknown := [id for id in ids if id not in self._configs]:
            raise Refusal(
                f"there is no folder {self._config_file(unknown[0]).parent}; name the members of the restored cluster "
                f"among {', '.join(self._configs)}, with --members or --survivors. If an unfinished restore has "
                "dropped it, first cancel that with --undo"
            )
        return parse_members(",".join(str(self._configs[id].me) for id in ids))

    def apply(self, new: NewCluster, file: Path) -> list[str]:
        """Update the folders, and return the lines to print. Those that already have the new name stay as they are."""
        self._check(new)
        self._warn_if_outdated(new)
        old = [config for config in self._configs.values() if config.cluster_name != new.name]
        lost = [config.me for config in old if config.id not in new.member_ids]
        edits = {self._config_file(each.id): partial(with_new_cluster, new=new) for each in old if each.me not in lost}
        if old:  # env.sh comes first, so that it is current once all folders are.
            edits = {self._environment: partial(self._with_cluster, new=new, lost=lost)} | edits
        push_script.install(self._root)  # A new server needs it.
        if (script := self._installation.push_script).exists():
            edits[script] = partial(self._without_pushes, lost=lost)
        edit_files(edits, new)
        for member in lost:
            rename_durably(
                self._installation.node(member.id).path, self._installation.dropped_path(member.id, new.name)
            )
        lines = [f"The folders now describe the restored cluster, with the identity {new.identity}."]
        if lost:
            lines.append(
                f"Erase or disable the machines of {', '.join(member.id for member in lost)}. If they start again, "
                "they stop once they reach a restored member that had the old data. Until then, a quorum of them "
                "would serve."
            )
        cancel = f"To cancel instead: kvnode restore {shell_path(file)} --undo"
        return [*lines, "", *self._server_steps(new, file), f"  . {shell_path(self._environment)}", "", cancel]

    def _warn_if_outdated(self, new: NewCluster) -> None:
        location, last_seq = archived_end(self._root, new.identity) or ("", 0)
        if last_seq > new.seq and not any(
            info.cluster_id == new.id and has_run(info) for info in self._ask_nodes(must_know=False).values()
        ):
            writes = NewerWrites(f"the archive {location}", new.seq + 1, last_seq, last_seq - new.seq, False, True)
            self._reporter.warn(
                f"{writes} if the members have lost their data. Then run `kvnode restore {shlex.quote(location)}`"
            )

    def _with_cluster(self, text: str, new: NewCluster, lost: Sequence[Member]) -> str:
        text = editing.with_identity(editing.without_identity(text), new.identity)
        current, former = ([member.client_address for member in each] for each in (new.members, lost))
        try:
            return editing.with_nodes(text, current, former)
        except ValueError as error:
            self._reporter.warn(f"check that {self._environment} leads to {','.join(current)}: {error}")
            return text

    def _without_pushes(self, text: str, lost: Sequence[Member]) -> str:
        for member in lost:
            try:
                text = editing.without_push(text, member.id, "# ")
            except ValueError:
                self._reporter.warn(f"make sure that push.sh no longer copies {folder_name(member.id)}")
        return text

    def _server_steps(self, new: NewCluster, file: Path) -> list[str]:
        if self._installation.has_pods:
            return ["Restore the pods:", "  kvnode kubernetes restore"]
        is_compose = all(member.host == f"node-{member.id.lower()}" for member in new.members)
        if is_compose and (self._root.resolve().parent / "compose.yaml").exists():
            runs = [f"run --rm -T {member.host} restore - < {shell_path(file)}" for member in new.members]
            return ["Restore the containers:", *(f"  docker compose {step}" for step in ("stop", *runs, "up --wait"))]
        lines = ["Stop, restore and start each member:"]
        for member in new.members:
            if is_loopback(member.host):
                lines.append(f"  kvnode restore {shell_path(file)} --config {shell_path(self._config_file(member.id))}")
            else:
                restore = f"/opt/kvnode/bin/kvnode restore - --config /etc/kvnode/{CONFIG} < {shell_path(file)}"
                steps = "systemctl stop kvnode", restore, "systemctl start kvnode"
                lines += [f"  ssh root@{member.host} {step}" for step in steps]
        return lines

    def prepared_cluster(self) -> tuple[NewCluster, Path | None]:
        """Return the restore that the folders describe. Without its file, the members must show that it is unused."""
        last = past_restores(self._installation).get(self.file)
        if last and last.id in self._lineage.current:
            return last, self.file
        running = {info.cluster_id for info in self._ask_nodes(must_know=True).values() if info.node in self._configs}
        if not running or not running <= self._installation.lineage.earlier:
            if last:  # An undo that was interrupted may not have reached env.sh.
                return last, self.file
            raise Refusal(f"no restore is prepared: {self.file} is missing, and the members run no older cluster")
        config = next(iter(self._configs.values()))
        members = ",".join(map(str, config.members))
        new = NewCluster(config.cluster_name, self._installation.pin, members, "", 0, 0, [*self._lineage.earlier], "")
        return new, None

    def undo(self, new: NewCluster, file: Path | None) -> list[str]:
        self._check(new)
        nodes = list(self._ask_nodes(must_know=True).values())
        if self._has_run(new, nodes):
            raise too_late_to_undo(new)
        for folder, before in self._installation.dropped_folders(new.name).items():
            rename_durably(folder, before)
        for path in (*map(self._config_file, self._configs), self._installation.push_script, self._environment):
            revert_file(path, new)
        lines = [
            f"The folders are as before this restore. Source {shell_path(self._environment)} again.",
            "If the pods have changed, run: kvnode kubernetes restore --undo"
            if self._installation.has_pods
            else "On each server that was restored or has received its folder, repeat its three commands with --undo.",
        ]
        if file is not None:
            lines.append(f"To resume the restore instead: kvnode restore {shell_path(file)}")
        if earlier := self._undoable_before(new, nodes):
            lines.append(
                f"If the restore before it is unfinished too, also run: kvnode restore {shell_path(earlier)} --undo"
            )
        return lines

    def _undoable_before(self, undone: NewCluster, nodes: Sequence[NodeInfo]) -> Path | None:
        """Return the file of the restore that the folders describe again, unless its cluster is known to have run."""
        reverted, file = Installation(self._root), undone.kept(self.file)
        earlier = past_restores(reverted).get(file)
        if earlier is None or earlier.id not in reverted.lineage.current:
            return None
        has_later_source = undone.source_id == earlier.id and undone.seq > earlier.seq
        return None if has_later_source or self._has_run(earlier, nodes) else file

    def _has_run(self, new: NewCluster, nodes: Sequence[NodeInfo]) -> bool:
        has_written = any(info.cluster_id == new.id and info.durable_seq > new.seq for info in nodes)
        return has_written or archived_end(self._root, new.identity) is not None

    def _check(self, new: NewCluster) -> None:
        if not new.fits(self._lineage):
            raise Refusal("the folders belong to another cluster or to a later restore. Nothing was changed")


def _written_since(new: NewCluster, nodes: Sequence[NodeInfo]) -> list[str]:
    node = max(
        (each for each in nodes if each.cluster_id in new.replaces), key=lambda each: each.durable_seq, default=NO_INFO
    )
    is_source = new.source_id in ("", node.cluster_id)
    writes = between(f"member {node.node}", new.seq if is_source else 0, node.durable_seq)
    return [f"{replace(writes, continues_source=is_source)}. To keep them, prepare it again"] if writes else []
