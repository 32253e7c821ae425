"""Opens the log and creates the Node or RepairMode for it. The log is read in a thread, since that can take long."""

from __future__ import annotations

import asyncio
import gc
import os
import sys
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Final, TypeVar

from kvnode import log_events
from kvnode.access.state import Access
from kvnode.config.config import Config
from kvnode.log.directory import OUTDATED, owner_of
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
from kvnode.node.cluster.split_guard import SecondCluster
from kvnode.node.long_turns import Resend
from kvnode.node.node import Node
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
INCIDENTS: Final = Incidents()
"""The counters that all incarnations of this process share."""

T = TypeVar("T")


class StartError(Exception):
    """The node cannot start. The message is meant for the operator, and the data directory is unchanged."""

    exit_code = 2


async def open_machine(
    config: Config, access: Access, logger: Any, resend: Resend
) -> tuple[Node | RepairMode, WriteAheadLog | DamagedLog]:
    """Open the log, and return a state machine together with the log. Raises StartError or DiskError.

    The state machine is a RepairMode if the log has corruption that peers can repair, and a Node otherwise.
    """
    _refuse_outdated(config)
    config = _with_stored_cluster_name(config, logger)
    owner = owner_of(REAL, config.data, config.id, config.member_ids, config.cluster_name, config.join)
    identity, PROGRESS.has_joined = owner.cluster_id, owner.has_joined
    about = {
        "cluster_id": identity,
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
            return await _open_node(config, access, identity, about, logger, resend)
        except DamageError as damage:
            if not damage.gaps or owner.is_alone:
                raise
        return await _open_in_repair_mode(config, identity, about, logger)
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
        raise StartError(str(SecondCluster(config, f"An earlier run found that {config.data} is outdated")))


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
    object.__setattr__(config, "cluster_name", given)  # The Config is shared.
    return config


async def _open_node(
    config: Config, access: Access, identity: str, about: dict[str, Any], logger: Any, resend: Resend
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
    gc.collect()
    gc.freeze()  # The loaded data is long-lived, so exclude it from later collections.
    _report_opened(recovered, logger)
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
    node = Node(
        config,
        identity,
        recovered,
        applier,
        access=access,
        log_counters=lambda: _log_counters(recovered.log),
        clock=time.thread_time,
        stopwatch=time.perf_counter,
        resend=resend,
        random=Random(),
        now_ms=time.monotonic() * 1000,
        wall_ms=time.time() * 1000,
    )
    node.current_turn.incidents = INCIDENTS
    node.status.fsync_latencies = recovered.log.counters.fsync_latencies
    node.status.reset_fsync_max = partial(setattr, recovered.log.counters, "fsync_max_us", 0)
    return node, recovered.log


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
    pool = ThreadPoolExecutor(1, "log reader", _lower_priority)
    try:
        return await asyncio.get_running_loop().run_in_executor(pool, work)
    finally:
        pool.shutdown(wait=False)


def _lower_priority() -> None:
    """Lower the calling thread's priority. This is done only on Linux; elsewhere it would affect the whole process."""
    if sys.platform == "linux":
        with suppress(OSError):  # This is optional, and a seccomp filter may forbid it.
            os.nice(NICENESS)


def _report_opened(recovered: Recovered, logger: Any) -> None:
    INCIDENTS.found["directory"] += recovered.is_damaged
    INCIDENTS.found["checkpoint"] += recovered.corrupt_checkpoints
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
    elif not identity.may_vote:
        logger.info(log_events.NOT_YET_VOTER)


async def _open_in_repair_mode(
    config: Config, identity: str, about: dict[str, Any], logger: Any
) -> tuple[RepairMode, DamagedLog]:
    log = await _read_with_progress(partial(DamagedLog.open, config.data, **about), config, logger)
    for damage in (*log.origin.findings, *log.gaps):
        logger.error(log_events.LOG_CORRUPT, what=str(damage))
    # The node enters repair mode.
    logger.warning(log_events.REPAIR_STARTED)
    now_ms, origin = time.monotonic() * 1000, log.identity.origin
    INCIDENTS.found["log"] += len(log.gaps)
    INCIDENTS.found["checkpoint"] += len(log.origin.findings)
    machine = RepairMode(
        config,
        identity,
        tuple(log.gaps),
        random=Random(),
        now_ms=now_ms,
        origin=origin,
        cluster_identity=log.identity.cluster_identity,
        has_joined=about["has_joined"],
    )
    machine.current_turn.incidents = INCIDENTS
    return machine, log


def _log_counters(log: WriteAheadLog) -> Iterable[tuple[str, object]]:
    counters = log.counters
    yield "log_appends", counters.appends
    yield "log_records", counters.records
    yield "log_bytes_written", counters.bytes_written
    yield "fsyncs", counters.fsyncs
    yield "fsync_total_us", counters.fsync_latencies.total_us
    yield "fsync_last_us", counters.fsync_last_us
    yield "fsync_max_us", counters.fsync_max_us
