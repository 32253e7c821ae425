"""Holds the cluster version during an upgrade, so that the old release can still run, and raises it afterwards."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import tomlkit

from kvclient import KVError
from kvclient.cluster.node_info import Roster
from kvclient.requests import command
from kvnode import versions
from kvnode.admin.cluster.live_cluster import REQUEST_TIMEOUT_S, LeaderState, LiveCluster
from kvnode.admin.cluster.retrying import PATIENCE_S
from kvnode.admin.cluster.survey import members_of
from kvnode.admin.cluster_config import change, wait_until_applied
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.installation import push_script
from kvnode.admin.installation.instructions import has_own_servers, push_command
from kvnode.admin.installation.layout import Layout
from kvnode.admin.installation.lineage import id_of
from kvnode.admin.installation.secret_files import write_files
from kvnode.config.config import ConfigError, load
from kvnode.config.parsing import decode_file

HOLD = "cluster_version_max"
_NEXT = "Upgrade the members one at a time. Once you need no rollback, run `kvnode upgrade finish`."


def begin(cluster: LiveCluster, root: Path | None) -> str:
    """Return what was done, and the next steps. `root` is the directory that `kvnode init` wrote."""
    state = cluster.state()
    version = state.view.cluster_version
    if version < versions.CLUSTER_CONFIG:
        return _begin_in_files(state, root)
    change(cluster, "CLUSTERSET", [HOLD, str(version)])
    if (now := cluster.state().view.cluster_version) > version:
        raise Failure(f"the cluster version has just risen from {version} to {now}; run `kvnode upgrade finish`")
    held = f"The cluster version is held at {version}."
    with suppress(Failure):  # The hold does not need the folders, which may be read-only.
        if root and Layout(root).push_script.exists() and push_script.install(root):
            held += f"\nUpdated push.sh. Run it to update the servers' units:\n  {push_command(root)}"
    return f"{held}\n{_NEXT}"


def _begin_in_files(state: LeaderState, root: Path | None) -> str:
    """Hold the version in the config files, for a cluster that is too old to log the hold.

    Each member reads it from its file when it starts with the new release."""
    version = state.view.cluster_version
    files = _write_hold(root, state.roster, version) if root else []
    upgraded = [node for node in state.view.nodes if node.cluster_version_supported > version]
    if holders := [node.node for node in upgraded if node.cluster_version_max <= version]:
        return f"The cluster version is held at {version} by {', '.join(holders)}.\n{_NEXT}"
    if root is None or not files:
        raise Refusal(
            f"a cluster at version {version} cannot store the hold, so nothing is held yet. Pass the directory that "
            f"`kvnode init` wrote with --folders, or start each upgraded member with KVNODE_{HOLD.upper()}={version}"
        )
    wrote = f"Wrote {HOLD} = {version} into {', '.join(map(str, files))}."
    push = _prepare_push(root, state.roster)
    if len(upgraded) == len(state.members):
        raise Failure(
            f"all members are upgraded, so the version rises within a minute unless you stop one now. {wrote} Before "
            f"you start that member again, {push}"
        )
    return f"{wrote}\nNothing is held until the members have these files, so first {push}\n{_NEXT}"


def _prepare_push(root: Path, roster: Roster) -> str:
    """Return how to copy the files. The folders of an earlier release may lack the script."""
    if Layout(root).has_pods:
        return "run:\n  kvnode kubernetes push"
    if not has_own_servers(members_of(roster)):
        return "copy them, unless the nodes run from these folders."
    push_script.install(root)
    return f"run:\n  {push_command(root)}"


def _write_hold(root: Path, roster: Roster, version: int | None) -> list[Path]:
    """Set or remove the hold in the members' config files, and return those. Another cluster's files are skipped."""
    files, changed = [], {}
    for file in filter(Path.exists, (Layout(root).node(member.id).config for member in members_of(roster))):
        try:
            config, document = load({}, {}, file), tomlkit.parse(decode_file(file.read_bytes()))
        except (ConfigError, OSError, ValueError) as error:
            raise Refusal(f"cannot update {file}: {error}") from None
        if roster.cluster_id in ("", id_of(config)):
            files.append(file)
            if document.pop(HOLD, None) != version:
                changed[file] = (("" if version is None else f"{HOLD} = {version}\n") + document.as_string()).encode()
    write_files(changed, replace=changed)
    return files


def finish(cluster: LiveCluster, root: Path | None, warn: Callable[[str], None]) -> str:
    """Raise the cluster version, end the hold, and return what was done.

    Safety: The hold ends only after the version has risen, so a failed attempt leaves the way back open."""
    before = cluster.state().view.cluster_version
    state = _raise_version(cluster)
    if was_held := HOLD in state.leader.cluster_settings:
        change(cluster, "CLUSTERUNSET", [HOLD])
    wait_until_applied(cluster)
    if root is not None:
        try:
            _write_hold(root, state.roster, None)
        except Failure as error:
            warn(f"{error}. Its {HOLD} has no effect any more.")
    if (version := state.view.cluster_version) == before:
        return f"The cluster version is already {version}, and is not held{' any more' if was_held else ''}."
    return f"The cluster version has risen from {before} to {version}."


def _raise_version(cluster: LiveCluster) -> LeaderState:
    """Ask the leader to raise the cluster version, and wait until it has.

    The leader decides who is down, because this machine may not reach every member."""
    outcome = "The cluster version has not changed"
    for _ in cluster.retrier.polls(PATIENCE_S):
        state = cluster.state()
        target = max(versions.SUPPORTED, *(node.cluster_version_supported for node in state.view.nodes))
        if state.view.cluster_version >= target:
            return state
        old = [
            id for id, node in state.infos.items() if node.cluster_version_supported < target and id not in state.down
        ]
        reasons = [f"{id} is down" for id in state.down]
        reasons += [f"{id} runs {state.infos[id].kvnode_version or 'an older release'}" for id in old]
        if old:
            break
        if not reasons:
            try:
                cluster.connector.execute(state.leader_address, command("UPGRADE"), REQUEST_TIMEOUT_S)
                reason, is_refused = "the leader has not committed it", False
            except KVError as error:
                reason, is_refused = error.text.removeprefix("TRYAGAIN "), error.code == "TRYAGAIN"
            if not is_refused:
                outcome = "The cluster version may still rise"
            reasons = [reason]
    raise Failure(
        f"cannot raise the cluster version to {target}: {'; '.join(reasons)}. {outcome}. Run the command again when "
        "all members are up and upgraded"
    )
