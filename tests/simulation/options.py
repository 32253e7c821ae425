"""The options of a run: the simulated environment, the enabled faults and the node's limits (swarm testing).

All options are derived from the seed and printed on failure, so that a run can be reproduced exactly.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, fields, replace
from random import Random

from kvnode import versions
from kvnode.log import checkpoint, files, trash
from kvnode.node import applying, turn
from kvnode.node.checkpoint_builder import fold, runs
from kvnode.node.cluster import cluster_version
from kvnode.node.feed import page, source
from kvnode.node.feed import readers as feed_readers
from kvnode.node.forwarding import sender
from kvnode.node.peers import tail
from kvnode.node.pubsub import subscriptions
from kvnode.node.service import batches, common_steps, eviction, executor, follower, reads
from kvnode.node.sessions import intake, memory, session, sessions
from kvnode.node.tracking import changes as recent_changes
from kvnode.node.tracking import tracking
from kvnode.raft import Options as RaftOptions
from kvnode.store import database, field_expiry
from kvnode.store.commands import receipts
from kvnode.store.commands.keys import keys
from kvnode.store.types.packed import SMALL
from tests.support.store.packing import packed_limits

NEVER = 1e18
"""A mean time between faults that disables the fault."""
QUEUES_SHARE = 0.25
LISTEN_MS = 3000.0
"""The time for which the node of a named cluster listens for other members before it may lead."""
VARIANT_STEP = 10**10
"""Seeds that differ by a multiple of this have the same options and faults, but different network delays."""


@dataclass(frozen=True, slots=True)
class Options:
    """The options of one run.

    Times are in virtual milliseconds, and `…_every_ms` is the mean time between two faults of a kind."""

    seed: int
    """The remainder of `full_seed` after division by VARIANT_STEP."""
    members: int
    # the environment
    network_ms: float
    network_jitter_ms: float
    disk_ms: float
    disk_stall_chance: float
    frames_lost_chance: float
    frames_repeated_chance: float
    frames_reordered_chance: float
    # the faults
    crash_every_ms: float
    restarts_quickly: bool
    pause_every_ms: float
    partition_every_ms: float
    break_every_ms: float
    stop_every_ms: float
    clock_every_ms: float
    wipe_every_ms: float
    rot_every_ms: float
    disk_failure_every_ms: float
    fill_every_ms: float
    # the load
    safety_ms: float
    clients: int
    pipeline: int
    think_ms: float
    requests_max: int
    flushes: bool
    # the node's limits
    heartbeat_ms: int
    election_ms: int
    segment_bytes: int
    reserve_bytes: int
    batch_bytes_max: int
    uncommitted_bytes_max: int
    window_bytes: int
    chunk_bytes: int
    tail_bytes_max: int
    forward_bytes_max: int
    reply_bytes_max: int
    session_queue_bytes_max: int
    records_in_flight_max: int
    commands_per_turn: int
    entries_per_turn: int
    scrub_pause_ms: int
    # New options are drawn last, so that existing seeds keep their other options.
    forge_every_ms: float
    clock_drift: float
    """The maximum rate error of a member's monotonic clock, which also has an arbitrary origin."""
    # protocol fuzzers
    fuzzers: int
    fuzzer_sends_max: int
    kills: bool
    """Whether the fuzzers kill each other's connections."""
    set_back_every_ms: float
    """Disks are rolled back to old copies. This happens at most once, and disables other faults that lose data."""
    checkpoint_min_bytes: int
    retain_bytes: int
    away_every_ms: float
    """A member stays down long enough for the others to compact their logs."""
    bank_clients: int
    """The number of clients that transfer money between accounts."""
    expiry_clients: int
    """The number of clients that write keys with a TTL."""
    work_ms: float
    """The simulated duration of a command. If it is high, even short transactions take several turns."""
    run_bytes: int
    all_clocks_every_ms: float
    """All wall clocks are two hours ahead for a moment."""
    wall_clocks_drift: bool
    """The wall clocks of a minority drift along with their monotonic clocks."""
    first_version: int
    """The `cluster_version_max` with which the members start."""
    upgrade_every_ms: float
    """A member that holds the cluster version back restarts without that setting."""
    transfer_every_ms: float
    """An operator asks the leader to transfer leadership to a chosen member."""
    suspend_every_ms: float = NEVER
    """The leader's machine is suspended, and its monotonic clock stands still meanwhile."""
    # the queue workload, which only some seeds have
    workers: int = 0
    subscribers: int = 0
    databases: tuple[int, ...] = (0,)
    queue_types: tuple[str, ...] = ("list",)
    backlog_bytes_max: int = subscriptions.BACKLOG_BYTES_MAX
    # changes of members, which only some seeds have
    change_every_ms: float = NEVER
    """The mean time between the operator's actions. `members` is the number of founders."""
    change_fault_chance: float = 0
    """The chance that a leader is partitioned at the moment when it logs a change."""
    # the feed workload, which only some seeds have
    readers: int = 0
    notifies: bool = False
    """Whether keyspace notifications are turned on and off."""
    page_bytes: int = page.PAGE_BYTES
    whole_bytes_max: int = source.WHOLE_BYTES_MAX
    block_bytes: int = checkpoint.BLOCK_BYTES
    feed_work_per_turn: int = feed_readers.WORK_PER_TURN
    # the most elements of a packed collection
    packed_count: int = SMALL.count
    # client-side caches, which only some seeds have
    caches: int = 0
    tracking_work_per_turn: int = tracking.WORK_PER_TURN
    invalidation_wait_ms: float = tracking.WAIT_MS_MAX
    recent_bytes_max: int = recent_changes.RECENT_BYTES_MAX
    tracking_table_max_keys: int = 0
    # field TTLs and cluster clients, which come with readers or caches
    field_clients: int = 0
    fields_per_slice: int = field_expiry.FIELDS_PER_SLICE
    cluster_protocol: bool = False
    # users, jobs, pauses and stale settings, which only mixed seeds have
    users: int = 0
    changes_settings: bool = False
    archives: bool = False
    views_usage: bool = False
    job_workers: int = 0
    fills_memory: bool = False
    evicts: bool = False
    client_pause_every_ms: float = NEVER
    script_every_ms: float = NEVER
    close_when_unavailable: bool = False
    stale_every_ms: float = NEVER
    """A founder restarts with its first settings or its first disk."""
    is_named: bool = False
    calm_ms: float = 1500.0
    """The time under load before the first planned fault."""
    leases: bool = False
    """Whether the nodes start with `lease_reads`. The admin of the settings changes it in any case."""
    lease_clock_error: float = 0.0
    """How much slower than the fastest monotonic clock the clock of a member's leases may be."""
    election_factors: tuple[float, ...] = (1,)
    """Each start of a node multiplies its shortest election timeout by one of these."""
    removed_spare_bytes: int = database.REMOVED_SPARE_BYTES
    variant: int = 0

    @property
    def full_seed(self) -> int:
        return self.variant * VARIANT_STEP + self.seed

    @property
    def changes_members(self) -> bool:
        return self.change_every_ms != NEVER

    @property
    def cluster_name(self) -> str:
        """Only a name in the form that `kvnode init` generates protects a node with stale settings."""
        return "kvnode-0123456789ab" if self.is_named else ""

    @property
    def begin_ms(self) -> float:
        """The time at which the load and `safety_ms` begin."""
        return 1000.0 + (LISTEN_MS if self.cluster_name else 0)

    @property
    def workloads(self) -> dict[str, bool]:
        """The arguments of `draw`, and the flags, that give these options."""
        counts = {"feed": self.readers, "caches": self.caches, "mixed": self.job_workers}
        return {"changes": self.changes_members} | {name: count > 0 for name, count in counts.items()}

    def __str__(self) -> str:
        return " ".join(f"{field.name}={getattr(self, field.name)}" for field in fields(self))

    def limits(self) -> tuple[tuple[object, str, float], ...]:
        """Return the owner, the name and the value of each of the node's limits that these options change."""
        reply_bytes_max = self.reply_bytes_max
        return (
            (tail, "TAIL_BYTES_MAX", self.tail_bytes_max),
            (follower, "FORWARD_BYTES_MAX", self.forward_bytes_max),
            (sender, "FORWARD_BYTES_MAX", self.forward_bytes_max),
            (executor, "UNLOGGED_BYTES_MAX", min(reply_bytes_max, session.UNLOGGED_BYTES_MAX)),
            (reads, "REPLY_BYTES_MAX", reply_bytes_max),
            (common_steps, "REPLY_BYTES_MAX", reply_bytes_max),
            (executor, "REPLY_BYTES_MAX", reply_bytes_max),
            (keys, "RENAME_COPIES_BYTES_MAX", 4),
            (sessions, "REPLY_BYTES_MAX", reply_bytes_max),
            (session, "OUTCOMES_BYTES_MAX", reply_bytes_max),
            (sessions, "SESSION_QUEUE_BYTES_MAX", self.session_queue_bytes_max),
            (sender, "WINDOW_BYTES", 16 * self.forward_bytes_max),
            (intake, "WORK_PER_TURN", self.session_queue_bytes_max),
            *[
                (module, "SMALL_BYTES", min(reply_bytes_max // 5, memory.SMALL_BYTES))
                for module in (intake, memory, reads)
            ],
            (eviction, "VISITS_MAX", 1 + self.commands_per_turn // 5),
            (turn, "COMMANDS_PER_TURN", self.commands_per_turn),
            (batches, "RECORDS_IN_FLIGHT_MAX", self.records_in_flight_max),
            (cluster_version, "RAISE_DELAY_MS", 300.0),
            (fold, "RUN_BYTES", self.run_bytes),
            (fold, "MERGED_RUNS_MAX", 8),
            (trash, "STEP_BYTES", self.run_bytes),
            (files, "SYNC_STEP_BYTES", 4 * self.run_bytes),
            (runs, "FILE_STEP_BYTES", self.run_bytes),
            (applying, "ENTRIES_PER_TURN", self.entries_per_turn),
            (subscriptions, "BACKLOG_BYTES_MAX", self.backlog_bytes_max),
            (page, "PAGE_BYTES", self.page_bytes),
            (page, "SLICE_WORK", self.feed_work_per_turn // 4),
            (feed_readers, "WORK_PER_TURN", self.feed_work_per_turn),
            (source, "WHOLE_BYTES_MAX", self.whole_bytes_max),
            (source, "SKIPPED_FRAMES_MAX", 3),
            (checkpoint, "BLOCK_BYTES", self.block_bytes),
            (tracking, "WORK_PER_TURN", self.tracking_work_per_turn),
            (tracking, "WAIT_MS_MAX", self.invalidation_wait_ms),
            (recent_changes, "RECENT_BYTES_MAX", self.recent_bytes_max),
            (field_expiry, "FIELDS_PER_SLICE", self.fields_per_slice),
            (receipts, "MOVED_BYTES_MAX", len("job9") if self.job_workers else receipts.MOVED_BYTES_MAX),
            (database, "REMOVED_SPARE_BYTES", self.removed_spare_bytes),
            *packed_limits(self.packed_count),
        )

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Temporarily patch the node's limits with the values of these options."""
        limits = self.limits()
        before = [(owner, name, getattr(owner, name)) for owner, name, _ in limits]
        try:
            for owner, name, value in limits:
                setattr(owner, name, value)
            yield
        finally:
            for owner, name, value in before:
                setattr(owner, name, value)

    def raft_options(self, options: RaftOptions) -> RaftOptions:
        return replace(options, chunk_bytes=self.chunk_bytes)


def draw(
    seed: int, changes: bool | None = None, feed: bool | None = None, caches: bool | None = None, mixed: bool = False
) -> Options:
    """By default, every fifth seed changes the members, every fourth has readers and every seventh has caches.

    A mixed seed has all three by default, and adds users, jobs, pauses, leases and stale settings. Every fourth
    one exceeds `maxmemory` instead of having readers and caches, and half of those evict keys."""
    variant, seed = divmod(seed, VARIANT_STEP)
    if fills_memory := mixed and seed % 4 == 0 and not feed and not caches:
        feed = caches = False
    packed_count = Random(f"packing {seed}").choice((1, 2, 4, SMALL.count))
    options = replace(_with_queues(_draw(seed)), variant=variant, packed_count=packed_count)
    if changes or (changes is None and (mixed or seed % 5 == 3)):
        options = _with_changes(options)
    if feed or (feed is None and (mixed or seed % 4 == 2)):
        options = _with_feed(options)
    if caches or (caches is None and (mixed or seed % 7 == 4)):
        options = _with_caches(options)
    if options.readers or options.caches:
        options = _with_fields(options)
    if mixed:
        options = replace(
            options, users=3, changes_settings=True, archives=True, views_usage=True, removed_spare_bytes=0
        )
        options = _with_stale_settings(_with_jobs(_with_leases(options)))
    if fills_memory:
        options = _with_full_memory(options)
    elif options.members > 1 and seed % 19 == 14:
        options = _with_suspensions(options)
    if options.set_back_every_ms != NEVER:
        return replace(options, wipe_every_ms=NEVER, rot_every_ms=NEVER, forge_every_ms=NEVER)
    return options


def _recent_version(seed: int) -> int:
    """Return a cluster version that has collections. Most seeds get the highest."""
    return Random(f"version {seed}").choice((versions.COLLECTIONS, versions.SUPPORTED, versions.SUPPORTED))


def _with_queues(options: Options) -> Options:
    """Give a share of the seeds the queue workload. It replaces some other clients, to keep runs short."""
    random = Random(f"queues {options.seed}")
    pick = random.choice
    if random.random() >= QUEUES_SHARE:
        return options
    return replace(
        options,
        clients=2,
        bank_clients=min(options.bank_clients, 1),
        fuzzers=min(options.fuzzers, 1),
        first_version=pick((options.first_version, _recent_version(options.seed))),
        upgrade_every_ms=300,
        workers=pick((4, 6, 9)),
        subscribers=pick((1, 2, 3)),
        databases=pick(((0,), (0,), (3,), (0, 1), (0, 1, 15))),
        queue_types=pick((("list",), ("list",), ("list", "zset"), ("stream",), ("list", "zset", "set", "stream"))),
        backlog_bytes_max=pick((500, options.backlog_bytes_max)),
    )


def _with_changes(options: Options) -> Options:
    """Add the operator. Changes take time, so the run is longer, and its load is lighter to keep it cheap."""
    pick = Random(f"changes {options.seed}").choice
    rarity = pick((1, 3, 8))  # Frequent outages leave the cluster few chances to accept a change.
    outages = [f"{kind}_every_ms" for kind in ("crash", "pause", "partition", "break", "stop", "away")]
    return replace(
        options,
        **{name: min(NEVER, rarity * getattr(options, name)) for name in outages},
        members=pick((1, 3, 3, 3, 5)),
        change_every_ms=pick((150, 300, 600)),
        change_fault_chance=pick((0, 0.15, 0.4)),
        safety_ms=pick((12, 18, 24)) * min(options.election_ms, 700),
        first_version=pick((options.first_version, *[versions.SUPPORTED] * 4)),
        upgrade_every_ms=300,
        wipe_every_ms=pick((NEVER, 1500, 4000)),
        retain_bytes=pick((0, options.retain_bytes)),
        segment_bytes=pick((4096, options.segment_bytes)),
        wall_clocks_drift=options.wall_clocks_drift and options.clock_drift > 0,
        clients=2,
        bank_clients=min(options.bank_clients, 1),
        expiry_clients=min(options.expiry_clients, 1),
        fuzzers=options.fuzzers // 3,
        workers=min(options.workers, 4),
        think_ms=pick((80, 200, 400)),
        requests_max=min(options.requests_max, 50),
    )


def _with_feed(options: Options) -> Options:
    """Add readers of CHANGES. They replace some other clients, to keep runs short."""
    pick = Random(f"feed {options.seed}").choice
    return replace(
        options,
        clients=min(options.clients, 3),
        first_version=pick((options.first_version, versions.SUPPORTED)),
        checkpoint_min_bytes=pick((2000, options.checkpoint_min_bytes)),
        readers=pick((2, 3, 5)),
        notifies=pick((False, True)),
        page_bytes=pick((200, 2000, options.page_bytes)),
        whole_bytes_max=pick((0, 300, options.whole_bytes_max)),
        block_bytes=pick((30, 300, options.block_bytes)),
        feed_work_per_turn=pick((8, 100, options.feed_work_per_turn)),
    )


def _with_caches(options: Options) -> Options:
    pick = Random(f"caches {options.seed}").choice
    return replace(
        options,
        clients=min(options.clients, 2),
        first_version=pick((options.first_version, versions.SUPPORTED, versions.SUPPORTED)),
        caches=pick((2, 3, 5)),
        tracking_work_per_turn=pick((3, 50, options.tracking_work_per_turn)),
        invalidation_wait_ms=pick((0.0, options.invalidation_wait_ms)),
        recent_bytes_max=pick((500, options.recent_bytes_max, options.recent_bytes_max)),
        tracking_table_max_keys=pick((0, 0, 3)),
    )


def _with_fields(options: Options) -> Options:
    pick = Random(f"fields {options.seed}").choice
    return replace(
        options,
        field_clients=pick((1, 2, 3)),
        fields_per_slice=pick((1, 2, options.fields_per_slice)),
        cluster_protocol=pick((False, False, True)),
    )


def _with_leases(options: Options) -> Options:
    pick = Random(f"leases {options.seed}").choice
    return replace(options, leases=pick((False, True, True)), lease_clock_error=0.2, election_factors=(1, 1, 1.5))


def _with_jobs(options: Options) -> Options:
    """A flush would delete jobs, and fuzzers expect neither closed connections nor killed scripts."""
    pick = Random(f"jobs {options.seed}").choice
    return replace(
        options,
        flushes=False,
        first_version=pick((options.first_version, *[versions.SUPPORTED] * 3)),
        readers=min(options.readers, 2),
        caches=min(options.caches, 2),
        job_workers=pick((2, 3, 5)),
        client_pause_every_ms=pick((NEVER, 1500, 4000, 4000)),
        close_when_unavailable=pick((False, not options.fuzzers)),
        script_every_ms=NEVER if options.fuzzers else pick((NEVER, 1000)),
    )


def _with_full_memory(options: Options) -> Options:
    """Leave out the clients whose models do not know when a write gets -OOM. Most of these seeds fill disks too."""
    return replace(
        options,
        fills_memory=True,
        evicts=options.seed % 8 == 4,
        first_version=versions.SUPPORTED,
        fill_every_ms=Random(f"memory {options.seed}").choice((NEVER, 1000, 2500)),
        **dict.fromkeys(("clients", "bank_clients", "expiry_clients", "fuzzers", "workers"), 0),
    )


def _with_stale_settings(options: Options) -> Options:
    """A sole founder is most at risk. A quarter of the seeds stay without a name, because they recover sooner."""
    random = Random(f"stale {options.seed}")
    if not options.changes_members:
        return options
    options = replace(options, is_named=random.random() >= 0.25, stale_every_ms=random.choice((2000, 5000)))
    if random.random() < 0.5:
        return options
    return replace(  # The sole founder needs time to gain two voters, and its disk is the one that may be lost.
        options,
        members=1,
        change_every_ms=150,
        first_version=versions.SUPPORTED,
        change_fault_chance=min(options.change_fault_chance, 0.05),
        disk_stall_chance=min(options.disk_stall_chance, 0.002),
        calm_ms=4000.0,
        safety_ms=max(options.safety_ms, 10_000),
        **dict.fromkeys(("wipe_every_ms", "forge_every_ms", "clock_every_ms", "set_back_every_ms"), NEVER),
    )


def _with_suspensions(options: Options) -> Options:
    """The other members must stay up, to elect a new leader and accept writes before the suspended one wakes up."""
    stops = ("crash", "stop", "pause", "away", "wipe", "rot", "forge", "disk_failure", "set_back")
    return replace(
        options,
        suspend_every_ms=2000,
        safety_ms=max(options.safety_ms, 8000),
        **{f"{kind}_every_ms": NEVER for kind in stops},
    )


def _draw(seed: int) -> Options:
    random = Random(f"options {seed}")
    pick = random.choice
    election_ms = pick((250, 500, 500, 1000))
    return Options(
        seed=seed,
        members=pick((1, 3, 3, 3, 3, 5, 5)),
        network_ms=pick((0.1, 0.5, 2, 10, 30)),
        network_jitter_ms=pick((0.1, 1, 5, 20)),
        disk_ms=pick((0.2, 1, 5, 20, 60)),
        disk_stall_chance=pick((0, 0, 0.002, 0.02)),
        frames_lost_chance=pick((0, 0, 0.01, 0.1)),
        frames_repeated_chance=pick((0, 0, 0.02, 0.2)),
        frames_reordered_chance=pick((0, 0, 0.02, 0.2)),
        crash_every_ms=pick((NEVER, 500, 1000, 2500, 5000)),
        restarts_quickly=random.random() < 0.3,
        pause_every_ms=pick((NEVER, NEVER, 1000, 4000)),
        partition_every_ms=pick((NEVER, 700, 2000, 5000)),
        break_every_ms=pick((NEVER, 200, 800, 3000)),
        stop_every_ms=pick((NEVER, NEVER, 2000, 5000)),
        clock_every_ms=pick((NEVER, 1000)),
        wipe_every_ms=pick((NEVER, NEVER, 3000)),
        rot_every_ms=pick((NEVER, NEVER, 1000, 3000)),
        disk_failure_every_ms=pick((NEVER, NEVER, 3000)),
        fill_every_ms=pick((NEVER, NEVER, 2500)),
        safety_ms=pick((3000, 5000, 8000)),
        clients=pick((2, 4, 8)),
        pipeline=pick((1, 4, 12)),
        think_ms=pick((5, 20, 80)),
        requests_max=pick((30, 80, 160)),
        flushes=random.random() < 0.15,
        heartbeat_ms=election_ms // pick((5, 10)),
        election_ms=election_ms,
        segment_bytes=pick((4096, 4096, 16384, 1 << 20)),
        reserve_bytes=pick((0, 4096, 20_000)),
        batch_bytes_max=pick((1024, 1024, 1 << 20)),
        uncommitted_bytes_max=pick((2048, 20_000, 64 << 20)),
        window_bytes=pick((1024, 8192, 4 << 20)),
        chunk_bytes=pick((200, 2000, 256 * 1024)),
        tail_bytes_max=pick((0, 300, 3000, 8 << 20)),
        forward_bytes_max=pick((100, 1 << 20)),
        reply_bytes_max=pick((50, 1000, 1 << 20)),
        session_queue_bytes_max=pick((200, 1 << 20)),
        records_in_flight_max=pick((1, 1, 2, 4)),
        commands_per_turn=pick((1, 3, 20, 5000, 5000)),
        entries_per_turn=pick((3, 50, 20_000)),
        scrub_pause_ms=pick((200, 1000, 3_600_000)),
        forge_every_ms=pick((NEVER, NEVER, 3000)),
        clock_drift=pick((0, 0, 0.01, 0.05)),
        fuzzers=pick((0, 1, 2, 3)),
        fuzzer_sends_max=pick((20, 60)),
        kills=random.random() < 0.2,
        set_back_every_ms=1000 if random.random() < 0.1 else NEVER,
        checkpoint_min_bytes=pick((500, 2000, 10_000, 1 << 30)),
        retain_bytes=pick((0, 0, 3000, 1 << 30)),
        away_every_ms=pick((NEVER, 3000)),
        bank_clients=pick((0, 1, 2, 3)),
        expiry_clients=pick((0, 1, 2)),
        work_ms=pick((0, 0, 4, 11)),
        run_bytes=pick((300, 1 << 27)),
        all_clocks_every_ms=pick((NEVER, NEVER, NEVER, 3000)),
        wall_clocks_drift=random.random() < 0.5,
        first_version=pick((1, _recent_version(seed))),
        upgrade_every_ms=pick((NEVER, 300, 300)),
        transfer_every_ms=pick((NEVER, NEVER, 400, 2000)),
    )
