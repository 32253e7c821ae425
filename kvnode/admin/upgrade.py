"""Holds the cluster version during an upgrade, so that the old release can still run, and raises it afterwards."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import tomlkit

from kvclient import KVError
from kvclient.errors import code_of
from kvclient.requests import command
from kvnode import versions
from kvnode.admin.cluster_config import change, version_of, wait_until_applied
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.live_cluster import PATIENCE_S, REQUEST_TIMEOUT_S, LiveCluster, State
from kvnode.admin.security import push_script
from kvnode.admin.security.init_folders import OPERATOR, folder_name, has_own_servers, push_command
from kvnode.admin.security.secret_files import write_files
from kvnode.config.config import ConfigError, load
from kvnode.config.parsing import decode_file
from kvnode.diagnosis.members_view import MembersView
from kvnode.log.identity import cluster_id

HOLD = "cluster_version_max"
_NEXT = "Upgrade the members one at a time. Once you need no rollback, run `kvnode upgrade finish`."


def begin(cluster: LiveCluster, root: Path | None) -> str:
    """Return what was done, and the next steps. `root` is the directory that `kvnode init` wrote."""
    state = cluster.state()
    version = version_of(state)
    if version < versions.CLUSTER_CONFIG:
        return _begin_in_files(state, root)
    change(cluster, "CLUSTERSET", [HOLD, str(version)])
    if (now := version_of(cluster.state())) > version:
        raise Failure(f"the cluster version has just risen from {version} to {now}; run `kvnode upgrade finish`")
    return f"The cluster version is held at {version}.\n{_NEXT}"


def _begin_in_files(state: State, root: Path | None) -> str:
    """Such a cluster cannot log the hold. Each member reads it from its file when it starts with the new release."""
    version = version_of(state)
    files = _write_hold(root, state.view, version) if root else []
    upgraded = [id for id in state.infos if _supported(state, id) > version]
    if holders := [id for id in upgraded if int(state.infos[id].get(HOLD, 0)) <= version]:
        return f"The cluster version is held at {version} by {', '.join(holders)}.\n{_NEXT}"
    if root is None or not files:
        raise Refusal(
            f"a cluster at version {version} cannot store the hold, so nothing is held yet. Pass the directory that "
            f"`kvnode init` wrote with --folders, or start each upgraded member with KVNODE_{HOLD.upper()}={version}"
        )
    wrote = f"Wrote {HOLD} = {version} into {', '.join(map(str, files))}."
    push = _prepare_push(root, state.view)
    if len(upgraded) == len(state.members):
        raise Failure(
            f"all members are upgraded, so the version rises within a minute unless you stop one now. {wrote} Before "
            f"you start that member again, {push}"
        )
    return f"{wrote}\nNothing is held until the members have these files, so first {push}\n{_NEXT}"


def _prepare_push(root: Path, view: MembersView) -> str:
    """Return how to copy the files. The folders of an earlier release may lack the script."""
    if (root / OPERATOR / "values.yaml").exists():
        return "run:\n  kvnode kubernetes push"
    if not has_own_servers(view.members):
        return "copy them, unless the nodes run from these folders."
    push_script.install(root)
    return f"run:\n  {push_command(root)}"


def _write_hold(root: Path, view: MembersView, version: int | None) -> list[Path]:
    """Set or remove the hold in the members' config files, and return those. Another cluster's files are skipped."""
    files, changed = [], {}
    for file in filter(Path.exists, (root / folder_name(member.id) / "kvnode.toml" for member in view.members)):
        try:
            config, document = load({}, {}, file), tomlkit.parse(decode_file(file.read_bytes()))
        except (ConfigError, OSError, ValueError) as error:
            raise Refusal(f"cannot update {file}: {error}") from None
        if view.cluster_id in ("", config.join or cluster_id(config.member_ids, config.cluster_name)):
            files.append(file)
            if document.pop(HOLD, None) != version:
                changed[file] = (("" if version is None else f"{HOLD} = {version}\n") + document.as_string()).encode()
    write_files(changed, replace=changed)
    return files


def finish(cluster: LiveCluster, root: Path | None, warn: Callable[[str], None]) -> str:
    """Safety: The hold ends only after the version has risen, so a failed attempt leaves the way back open."""
    before = version_of(cluster.state())
    state = _raise_version(cluster)
    if was_held := HOLD in str(state.leader.get("cluster_settings", "")).split(","):
        change(cluster, "CLUSTERUNSET", [HOLD])
    wait_until_applied(cluster)
    if root is not None:
        try:
            _write_hold(root, state.view, None)
        except Failure as error:
            warn(f"{error}. Its {HOLD} has no effect any more.")
    if (version := version_of(state)) == before:
        return f"The cluster version is already {version}, and is not held{' any more' if was_held else ''}."
    return f"The cluster version has risen from {before} to {version}."


def _supported(state: State, id: str) -> int:
    return int(state.infos[id].get("cluster_version_supported", 0))


def _raise_version(cluster: LiveCluster) -> State:
    """The leader decides who is down, because this machine may not reach every member."""
    outcome = "The cluster version has not changed"
    for _ in cluster.polls(PATIENCE_S):
        state = cluster.state()
        target = max(versions.SUPPORTED, *(_supported(state, id) for id in state.infos))
        if version_of(state) >= target:
            return state
        old = [id for id in state.infos if _supported(state, id) < target and id not in state.down]
        reasons = [f"{id} is down" for id in state.down]
        reasons += [f"{id} runs {state.infos[id].get('kvnode_version', 'an older release')}" for id in old]
        if old:
            break
        if not reasons:
            try:
                leader = state.addresses[str(state.leader["node"])]
                cluster.connector.execute(leader, command("UPGRADE"), REQUEST_TIMEOUT_S)
                reason = "the leader has not committed it"
            except KVError as error:
                reason = error.text
            if code_of(reason) != "TRYAGAIN":
                outcome = "The cluster version may still rise"
            reasons = [reason.removeprefix("TRYAGAIN ")]
    raise Failure(
        f"cannot raise the cluster version to {target}: {'; '.join(reasons)}. {outcome}. Run the command again when "
        "all members are up and upgraded"
    )
