"""Opens the log and creates the Node or RepairMode for it. The log is read in a thread, since that can take long."""

from __future__ import annotations

import asyncio
import gc
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, Final, TypeVar

from kvnode import log_events, portability
from kvnode.config.config import Config
from kvnode.log.directory import CLUSTER_NAME, OUTDATED, owner_of, replacement_of
from kvnode.log.errors import DamageError, DiskError, LogError
from kvnode.log.files import REAL, replace_durably
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.identity import cluster_id, decode_identity
from kvnode.log.installing import INSTALLED
from kvnode.log.record import BadRecord
from kvnode.log.recovery import Recovered, open_log
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.wal import LogOptions, WriteAheadLog
from kvnode.node.applying import Applier
from kvnode.node.cluster.split_guard import SecondCluster, outdated_directory
from kvnode.node.node import Node
from kvnode.node.process import Process
from kvnode.node.repair.repair_mode import RepairMode
from kvnode.node.stats.incidents import Incidents
from kvnode.runtime.loading import PROGRESS
from kvnode.runtime.tuning import garbage
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import Limits

PATIENCE_S: Final = 2.0
"""If reading the log takes longer than this, a progress line is written to the server log."""
NICENESS: Final = 10
"""Nice increment for the thread that reads the log."""

T = TypeVar("T")


class StartError(Exception):
    """The node cannot start. The message is meant for the operator, and the data directory is unchanged."""

    exit_code = 2


async def open_machine(
    config: Config, process: Process, logger: Any
) -> tuple[Node | RepairMode, WriteAheadLog | DamagedLog]:
    """Open the log, and return a state machine together with the log. Raises StartError or DiskError.

    The state machine is a RepairMode if the log has corruption that peers can repair, and a Node otherwise.
    """
    _refuse_outdated(config)
    _refuse_unfinished_restore(config)
    _adopt_restored_name(config)
    config = _with_stored_cluster_name(config, logger)
    owner = owner_of(REAL, config.data, config.id, config.member_ids, config.cluster_name, config.join)
    PROGRESS.has_joined = owner.has_joined
    about = {
        "cluster_id": owner.cluster_id,
        "node_id": config.id,
        "members": owner.members,
        "has_joined": owner.has_joined,
        "options": LogOptions(
            segment_bytes=config.segment_bytes,
            record_bytes_max=config.record_bytes_max,
            fsync_warn_ms=config.fsync_warn_ms,
        ),
        "progress": PROGRESS.note,
    }
    try:
        try:
            return await _open_node(config, process, about, logger)
        except DamageError as damage:
            if not damage.gaps:
                raise
        if owner.is_alone:  # Recovery reports a sole founder's gaps only if its log shows that it has joined.
            PROGRESS.has_joined = about["has_joined"] = True
        return await _open_in_repair_mode(config, process.incidents, about, logger)
    except DiskError:
        raise
    except LogError as error:
        raise StartError(str(error)) from error


def mark_outdated(config: Config, error: SecondCluster) -> None:
    """Safety: a restart must not serve this directory again while the other members happen to be down."""
    with suppress(OSError):  # The node stops in any case.
        replace_durably(REAL, config.data / OUTDATED, os.fsencode(f"{error}\n"))


def _refuse_outdated(config: Config) -> None:
    if os.path.lexists(config.data / OUTDATED):
        cause, stored = f"An earlier run found that {config.data} is outdated", ""
        with suppress(OSError):
            stored = os.fsdecode((config.data / OUTDATED).read_bytes()).strip()
        raise StartError(f"{cause}. {stored}" if stored else str(outdated_directory(config, cause)))


def _refuse_unfinished_restore(config: Config) -> None:
    """Safety: Without its old or its new data, the node could found an empty cluster."""
    if os.path.lexists(new := replacement_of(config.data)) and not os.path.lexists(config.data / IDENTITY):
        raise StartError(f"`kvnode restore` has not finished. Run it again, or delete {new} to start without data.")


def _adopt_restored_name(config: Config) -> None:
    """Give a member of a restored local cluster its name. An unrelated node may share the parent directory."""
    if not config.cluster_name and config.data.name == config.id:
        with suppress(OSError, ValueError):
            name, id = (config.data.parent / CLUSTER_NAME).read_text("utf-8").split()
            if owner_of(REAL, config.data, config.id, config.member_ids, name, config.join).cluster_id == id:
                config.update(cluster_name=name)


def _with_stored_cluster_name(config: Config, logger: Any) -> Config:
    """Return `config` with the cluster name that the data directory was created with.

    The cluster id is derived from the name, and earlier releases kept surrounding quotes and whitespace as part of it.
    If the stored id matches the name exactly as it was given, that form is used.
    """
    given = config.cluster_name_as_given
    if given is None or given == config.cluster_name:
        return config
    try:
        found = decode_identity((config.data / IDENTITY).read_bytes())
    except (OSError, BadRecord):
        return config
    if found.cluster_id != cluster_id(found.members, given):
        return config
    logger.warning(log_events.CLUSTER_NAME_UNCLEANED, cluster_name=repr(given))
    config.update(cluster_name=given)
    return config


async def _open_node(
    config: Config, process: Process, about: dict[str, Any], logger: Any
) -> tuple[Node, WriteAheadLog]:
    began = time.monotonic()
    PROGRESS.begin()
    gc.set_threshold(*garbage.THRESHOLDS)
    keyspace = KeySpace(
        Limits(config.key_bytes_max, config.value_bytes_max, config.output_bytes_max, config.pattern_bytes_max)
    )
    applier = Applier(keyspace)

    reading = partial(open_log, config.data, begin_state=applier.begin_state, on_record=applier.recover, **about)
    recovered = await _read_with_progress(reading, config, logger)
    garbage.collect_garbage()
    gc.freeze()  # The loaded data is long-lived, so exclude it from later collections.
    _report_opened(recovered, process.incidents, logger)
    logger.info(
        log_events.LOG_REPLAYED,
        directory=str(config.data),
        entries=recovered.entries,
        last_seq=recovered.last_seq,
        applied_seq=applier.applied_seq,
        term=recovered.hard_state.term,
        keys=len(keyspace),
        bytes=recovered.bytes,
        ms=round((time.monotonic() - began) * 1000),
    )
    counters, now_ms, wall_ms = recovered.log.counters, time.monotonic() * 1000, time.time() * 1000
    return Node(config, recovered, applier, process, counters, Random(), now_ms, wall_ms), recovered.log


async def _read_with_progress(read: Callable[[], T], config: Config, logger: Any) -> T:
    task = asyncio.ensure_future(run_at_low_priority(read))
    await asyncio.wait([task], timeout=PATIENCE_S)
    if not task.done():
        fields = dict(PROGRESS.fields())
        logger.info(
            log_events.REPLAYING_LOG,
            directory=str(config.data),
            bytes=fields["loading_total_bytes"],
            percent=round(PROGRESS.percent),
            eta_seconds=fields["loading_eta_seconds"],
        )
    return await task


async def run_at_low_priority(work: Callable[[], T]) -> T:
    """Run `work` in a low-priority thread, so that it does not slow down other nodes on this machine.

    Each call uses a new thread, because an unprivileged thread cannot raise its priority again.
    """
    pool = ThreadPoolExecutor(1, "log reader", portability.lower_thread_priority, (NICENESS,))
    try:
        return await asyncio.get_running_loop().run_in_executor(pool, work)
    finally:
        pool.shutdown(wait=False)


def _report_opened(recovered: Recovered, incidents: Incidents, logger: Any) -> None:
    incidents.found["directory"] += recovered.is_damaged
    incidents.found["checkpoint"] += recovered.corrupt_checkpoints
    identity = recovered.identity
    level, event = logger.warning, log_events.REPAIRED_LOCALLY
    if recovered.is_damaged:
        level, event = logger.error, log_events.DIRECTORY_CORRUPT
    for finding in recovered.findings:
        if finding.startswith(INSTALLED):  # This is how a new or lagging member catches up.
            logger.info(log_events.REPAIRED_LOCALLY, what=finding)
        else:
            level(event, what=finding)
    if identity.set_aside:  # The node runs as a non-voter until it has caught up.
        logger.warning(log_events.DEMOTED, why=identity.set_aside)
        logger.info(log_events.RESTORE_ADVISED)
    elif not identity.may_vote and not identity.is_alone:
        logger.info(log_events.NOT_YET_VOTER)


async def _open_in_repair_mode(
    config: Config, incidents: Incidents, about: dict[str, Any], logger: Any
) -> tuple[RepairMode, DamagedLog]:
    log = await _read_with_progress(partial(DamagedLog.open, config.data, **about), config, logger)
    for damage in (*log.origin.findings, *log.gaps):
        logger.error(log_events.LOG_CORRUPT, what=str(damage))
    logger.warning(log_events.REPAIR_STARTED)
    incidents.found["log"] += len(log.gaps)
    incidents.found["checkpoint"] += len(log.origin.findings)
    owner = replace(log.identity, has_joined=about["has_joined"])
    return RepairMode(config, owner, tuple(log.gaps), incidents, Random(), time.monotonic() * 1000), log
