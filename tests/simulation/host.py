"""Drives a simulated machine with random turn timing, disk latency and disk faults.

The in-memory disk can lose unsynced data, tear writes, fail, fill up and corrupt data.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

from kvnode.config.config import Config, Member
from kvnode.log.errors import DamageError, DiskError, LogError
from kvnode.log.record import Record
from kvnode.log.wal import LogOptions
from kvnode.node import events as ev
from kvnode.node.cluster.split_guard import SecondCluster
from kvnode.node.disk_ops import AppendRecords
from kvnode.node.peers.links import Removed
from kvnode.node.repair.repair_mode import RepairMode
from kvnode.node.sessions.clients import CLIENT_CONNECTED
from kvnode.node.turn import Outputs
from tests.simulation.machine import EPOCH_MS, Machine
from tests.simulation.network import Connection, Network
from tests.simulation.world import SLOW_DISK_TRANSFERS, Violation, World
from tests.support.log.memory_disk import MODELS, MemoryDisk, PowerFailure

DIRECTORY = Path("/data")
DRAIN_MS = 4500.0
UNTRACED_EVENTS = ("log read again", "link dropped")
"""Server log events that would flood the trace."""
KEY_BYTES_MAX, VALUE_BYTES_MAX, REQUEST_BYTES_MAX = 200, 16_384, 4096
BUSY_TURNS_MAX = 10_000
"""The limit on consecutive turns that each request another turn immediately. No legitimate work needs this many."""
CHECKPOINT_MS_MAX = 20_000.0
"""A client may wait in SAVE, so a stalled checkpoint must end before the cluster has to converge."""
RESTART_DELAYS_MS = (20.0, 100.0, 500.0)
CONTACTS_POLL_MS = 200.0
"""The runtime notices a new peer within this time."""


def _never_removed(host: Host) -> None:
    raise Violation(f"S25 {host.id} exits as removed, but the members never change")


def _never_second(host: Host, reason: str) -> None:
    raise Violation(f"S31 {host.id} stops without cause: {reason}")


class Host(Machine):
    """A machine in the simulation. `node` is None while it is down or in repair mode."""

    def __init__(self, world: World, network: Network, member: Member, members: tuple[Member, ...]) -> None:
        self.world = world
        self.network = network
        super().__init__(member.id, members, MemoryDisk(), DIRECTORY, world.options.cluster_name)
        self.member = member
        self.is_in_service = True
        """Whether the process is restarted after it exits."""
        self.random = world.random(f"host {self.id}")
        clock = world.random(f"clock {self.id}")
        self._clock_rate = 1 + clock.uniform(-1, 1) * world.options.clock_drift
        self._clock_offset_ms = clock.choice((0.0, 1e3, 1e9))
        slowest_rate = (1 - world.options.lease_clock_error) * (1 + world.options.clock_drift)
        self._boot_rate = clock.choice((self._clock_rate, slowest_rate))
        self._timeouts = world.random(f"timeouts {self.id}")
        self.wall_clock_drifts = False
        self.version_max = world.options.first_version
        self.is_paused = False
        self.resumed_ms = 0.0
        self.client_pause_ms = 0.0
        """The last time at which the node had a CLIENT PAUSE in effect."""
        self.stopping_since_ms: float | None = None
        self.watch: Callable[[Host], None] = lambda host: None
        """Called after each turn."""
        self.before_turn: Callable[[Host, list[ev.Event]], None] = lambda host, events: None
        self.on_record: Callable[[Host, Record], None] = lambda host, record: None
        """Called for a record that no node has written before."""
        self.on_reply: Callable[[Connection], None] = lambda connection: None
        self.on_removed: Callable[[Host], None] = _never_removed
        self.on_second_cluster: Callable[[Host, str], None] = _never_second
        self.retired: list[MemoryDisk] = []
        """Disks that were wiped."""
        self.forged: set[int] = set()  # the checksums of the records that were forged into this log
        self.replaced: set[int] = set()
        """The checksums of the records that the forged ones replaced."""
        self.is_corrupted = False
        """Whether this disk was ever corrupted."""

    def _reset_process(self) -> None:
        super()._reset_process()
        self.started_ms = self.world.now_ms
        self._is_turn_due = False
        self._timer_ms: float | None = None
        self._ops: list[Any] = []
        self._reads: list[Any] = []
        self._is_writing = self._is_reading = False
        self._busy_turns = 0
        self.stalls_until_ms = 0.0
        self.dialed_ids: tuple[str, ...] = ()
        self.dialers: set[tuple[str, str]] = set()
        """The (peer, channel) pairs that are connected or being dialed."""

    @property
    def is_up(self) -> bool:
        return self.machine is not None

    @property
    def channels(self) -> tuple[str, ...]:
        return self.machine.channels if self.machine else ()

    @property
    def is_healthy(self) -> bool:
        """Whether the node is a running voter with an intact, responsive disk that has free space."""
        node = self.node
        if node is None or self.is_paused or self.stopping_since_ms is not None or self.is_corrupted:
            return False
        return node.raft.may_vote and self.disk.capacity is None and self.stalls_until_ms < self.world.now_ms

    @property
    def now_ms(self) -> float:
        """The time on this machine's monotonic clock."""
        return self.world.now_ms * self._clock_rate + self._clock_offset_ms

    @property
    def boot_ms(self) -> float:
        return self.world.now_ms * self._boot_rate

    @property
    def wall_ms(self) -> float:
        elapsed_ms = self.world.now_ms * (self._clock_rate if self.wall_clock_drifts else 1)
        return EPOCH_MS + elapsed_ms + self.wall_offset_ms + self.world.clocks_ahead_ms

    # Process lifecycle

    def start(self) -> None:
        if self.is_up or not self.is_in_service:
            return
        world, options = self.world, self.world.options
        self.life += 1
        self._reset_process()
        self.is_paused = False
        self.stopping_since_ms = None
        try:
            self._open()
        except DiskError as error:
            self._fail(error)
            return
        except LogError as error:
            if isinstance(error, DamageError) and "--join" in str(error):
                self.world.count("founders told to join")  # The operator follows the error's advice.
                self.join = self.cluster_id
                self.world.after(self.random.choice(RESTART_DELAYS_MS), self.start)
                return
            if isinstance(error, DamageError) and error.damage.path.name == "identity":
                self.world.count("directories moved away")  # The operator follows the error's advice.
                self.wipe()
                self.world.after(self.random.choice(RESTART_DELAYS_MS), self.start)
                return
            if self.disk.capacity is None:
                raise Violation(f"a node refuses to start: {self.id}: {error}") from error
            self.world.count("starts on a full disk")
            self.world.log(f"{self.id} can not start: {error}")
            self.world.after(self.random.choice(RESTART_DELAYS_MS), self.start)
            return
        node = self.node
        if node is not None:
            node.raft.options = options.raft_options(node.raft.options)
        world.log(f"{self.id} starts life {self.life}: {self.machine!r}")
        self._dial_contacts(5)
        self._post_turn()

    def _dial_contacts(self, within_ms: float) -> None:
        """Dial the addresses that the node names and no others, as the runtime does."""
        contacts = self.machine.contacts
        addresses = contacts.addresses()
        for id in contacts.peers:
            peer = self.network.hosts[id]
            if addresses[id] != peer.member:
                raise Violation(f"S24 {self.id} dials {addresses[id]} instead of {peer.member}")
            if id not in self.dialed_ids and contacts.is_visitor(id):
                self.world.count("visitors")
            for channel in ("control", "data", "records"):
                if (id, channel) not in self.dialers:
                    self.dialers.add((id, channel))
                    self.world.after(
                        self.random.random() * within_ms, self.network.dial, self, self.life, peer, channel
                    )
        self.dialed_ids = contacts.peers

    def _open(self) -> None:
        options = self.world.options
        config = Config(
            self.id,
            DIRECTORY,
            self.members,
            join=self.join,
            cluster_name=self.cluster_name,
            key_bytes_max=KEY_BYTES_MAX,
            value_bytes_max=VALUE_BYTES_MAX,
            request_bytes_max=REQUEST_BYTES_MAX,
            batch_bytes_max=options.batch_bytes_max,
            uncommitted_bytes_max=options.uncommitted_bytes_max,
            catch_up_window_bytes=options.window_bytes,
            heartbeat_ms=options.heartbeat_ms,
            election_timeout_ms=int(options.election_ms * self._timeouts.choice(options.election_factors)),
            election_timeout_max_ms=2 * options.election_ms,
            scrub_pause_ms=options.scrub_pause_ms,
            checkpoint_min_bytes=options.checkpoint_min_bytes,
            retain_bytes=options.retain_bytes,
            tracking_table_max_keys=options.tracking_table_max_keys,
            close_when_unavailable=options.close_when_unavailable,
            cluster_protocol=options.cluster_protocol,
            lease_reads=options.leases,
            script_time_max_ms=800,  # Some clients send endless scripts.
            cluster_version_max=self.version_max,
        )
        log_options = LogOptions(segment_bytes=options.segment_bytes, reserve_bytes=options.reserve_bytes)
        random = Random(self.random.getrandbits(64))
        self.open(config, log_options, random, self.now_ms, self.wall_ms, self._require_corrupted)
        if isinstance(self.machine, RepairMode):
            self.world.count("starts in repair mode")
        elif self.node is not None and options.reply_bytes_max < 1000:
            # A third of the time, memory is so tight that larger requests and replies have to wait.
            held = config.client_memory_limit * 7 // 8
            self.node.sessions.memory.shared.append(lambda: held if self.now_ms % 900 < 300 else 0)
        self._retry_writing(self.life)

    def _require_corrupted(self, what: str) -> None:
        """S11: Recovery must not mistake the effects of a crash for corruption."""
        if not self.is_corrupted:
            raise Violation(f"S11 {self.id} reports corruption after a mere crash: {what}")

    def _exit(self, *, silently: bool = False, flushed: bool = False) -> None:
        self.machine = None
        for table in (self.connections, self.clients):
            for connection in list(table.values()):
                side = connection.side_of(self)
                quiet = silently and connection.is_between_members
                self.network.abandon(connection, side, silently=quiet, flushed=flushed)
        self._reset_process()

    def crash(self, *, loses_power: bool) -> None:
        """Kill the process, interrupting any disk operation in progress."""
        if not self.is_up:
            return
        self.world.log(f"{self.id} {'loses power' if loses_power else 'is killed'}")
        self._interrupt_writing()
        model = self.random.choice(MODELS) if loses_power else "kept"
        self._lose_cache(model)
        self._exit(silently=loses_power)

    def _lose_cache(self, model: str) -> None:
        """Replace the disk with its state after a crash. Space limits and unreadable ranges persist."""
        capacity, size = self.disk.capacity, self.disk.reported_size
        unreadable = {name: file.unreadable for name, file in self.disk.cached.get(str(DIRECTORY), {}).items() if file}
        self.disk = self.disk.after_crash(model, self.random.getrandbits(32))
        for name, file in self.disk.cached.get(str(DIRECTORY), {}).items():
            if file is not None:
                file.unreadable = set(unreadable.get(name, ()))
        self.disk.capacity, self.disk.reported_size = capacity, size

    def _interrupt_writing(self) -> None:
        if not self._is_writing or not self._ops:
            return
        self.disk.stop_at = len(self.disk.calls) + self.random.randint(0, 8)
        with suppress(PowerFailure, LogError):
            self.writing.perform(self._ops)

    def _fail(self, error: BaseException) -> None:
        """Exit immediately after a disk error. Unsynced data may be lost."""
        self.world.log(f"{self.id} ends: {error}")
        self.world.count("exits after a disk error")
        self._lose_cache(self.random.choice(MODELS))
        self._exit()
        self.world.after(self.random.choice(RESTART_DELAYS_MS), self.start)

    def stop(self) -> None:
        """Shut down gracefully, as after SIGTERM."""
        if self.is_up and self.stopping_since_ms is None and not self.is_paused:
            self.world.log(f"{self.id} is told to stop")
            self.stopping_since_ms = self.world.now_ms
            self.post(ev.SHUTDOWN)
            self.world.after(DRAIN_MS, self._post_turn)

    def _maybe_stopped(self) -> bool:
        since_ms, machine = self.stopping_since_ms, self.machine
        if since_ms is None or machine is None:
            return False
        is_late = self.world.now_ms - since_ms >= DRAIN_MS
        if not is_late and (not machine.is_drained or self.events):
            return False
        with suppress(LogError):
            self.writing.perform(self._ops)
            self.log.close()
        self.world.log(f"{self.id} has stopped")
        self._lose_cache("kept")
        self._exit(flushed=True)
        self.world.after(self.random.uniform(50, 1500), self.start)
        return True

    def pause(self) -> None:
        """Suspend the process, as after SIGSTOP."""
        if self.is_up and not self.is_paused:
            self.world.log(f"{self.id} is paused")
            self.is_paused = True

    def resume(self, life: int) -> None:
        if self.is_paused and self.life == life:
            self.world.log(f"{self.id} goes on")
            self.is_paused, self.resumed_ms = False, self.world.now_ms
            self.stalls_until_ms = max(self.stalls_until_ms, self.world.now_ms + 1)
            for connection in self.clients.values():
                connection.was_held = True
            self._post_turn()

    def suspend(self, duration_ms: float) -> None:
        """Pause the process and the monotonic clock, as when a virtual machine is suspended.

        A leader that sees its wall clock jump serves nothing until a quorum answers. That would mask a fault in its
        reads, so a deposed one does not see the jump, as under a hypervisor that hides the pause from both clocks."""
        life, suspended_ms = self.life, self.now_ms

        def wake() -> None:
            if self.is_paused and self.life == life:
                hidden_ms = self.now_ms - suspended_ms - 1
                self._clock_offset_ms -= hidden_ms
                rafts = [each.node.raft for each in self.network.hosts.values() if each.node]
                if self.node and any(raft.leading and raft.term > self.node.raft.term for raft in rafts):
                    self.node.cluster.time._wall_offset_ms += hidden_ms
                self.resume(life)

        self.pause()
        self.world.after(duration_ms, wake)

    def wipe(self) -> None:
        """Give a stopped machine an empty disk."""
        self.world.log(f"{self.id} is wiped")
        self.world.count("disks wiped")
        self.retired.append(self.disk)
        self.disk = MemoryDisk()

    # Turns

    def post_all(self, events: list[ev.Event]) -> None:
        super().post_all(events)
        self._post_turn()

    def _post_turn(self) -> None:
        if self.is_up and not self._is_turn_due:
            self._is_turn_due = True
            self.world.after(self.random.random() * 0.1, self._turn, self.life)

    def _on_timer(self, life: int, due_ms: float) -> None:
        if self.life == life and self._timer_ms == due_ms:
            self._timer_ms = None
            self._post_turn()

    def _note_delayed_input(self) -> None:
        if self.node is not None and self.node.long_turns.is_cooling_down:
            for session in self.node.sessions.clients.values():
                if session.clearance.is_held and session.id in self.clients:
                    self.clients[session.id].delayed_ms = self.world.now_ms

    def _turn(self, life: int) -> None:
        if self.life != life or self.machine is None:
            return
        self._is_turn_due = False
        if self.is_paused:
            return
        events, self.events = self.events, []
        self.world.events += len(events) + 1
        self.before_turn(self, events)
        self._note_delayed_input()
        try:
            outputs = self.machine.turn(self.now_ms, self.wall_ms, events)
        except Removed:
            self.world.log(f"{self.id} learns that it was removed")
            self.crash(loses_power=False)
            self.on_removed(self)
            return
        except SecondCluster as error:
            self.world.log(f"{self.id} stops as a second cluster")
            self.crash(loses_power=False)
            self.on_second_cluster(self, str(error))
            return
        self._note_records(outputs)
        if self.node is not None and self.node.sessions.client_pause.is_active():
            self.client_pause_ms = self.world.now_ms
        self.watch(self)
        self.perform_outputs(outputs)
        if outputs.restart:
            self._restart()
            return
        if self.machine.contacts.peers is not self.dialed_ids:
            self._dial_contacts(CONTACTS_POLL_MS)
        if outputs.wants_turn:
            self._post_turn()
        wait_ms = (outputs.deadline_ms - self.now_ms) / self._clock_rate
        is_due = wait_ms <= 0 and self.node is not None and self.node.raft.may_vote
        self._busy_turns = self._busy_turns + 1 if outputs.wants_turn or is_due else 0
        if self._busy_turns > BUSY_TURNS_MAX:
            raise Violation(f"S14 {self!r} is in a busy loop")
        due_ms = self.world.now_ms + max(wait_ms, 0.01)
        if due_ms < 1e15 and (self._timer_ms is None or self._timer_ms > due_ms):
            self._timer_ms = due_ms
            self.world.at(due_ms, self._on_timer, self.life, due_ms)
        self._maybe_stopped()

    def _restart(self) -> None:
        """Close everything and reopen the log in the same process, as the runtime does."""
        self.world.count("restarts in the process")
        with suppress(LogError):
            self.log.close()
        self._exit(flushed=True)
        self.start()

    def _note_records(self, outputs: Outputs) -> None:
        for op in outputs.disk:
            for record in op.records if isinstance(op, AppendRecords) else ():
                if (record.last_seq, record.checksum) not in self.world.records:
                    self.world.records[record.last_seq, record.checksum] = record
                    self.on_record(self, record)

    def perform_outputs(self, outputs: Outputs) -> None:
        if outputs.disk:
            self._ops += outputs.disk
            self._schedule_write()
        if outputs.reads:
            self._reads += outputs.reads
            self._schedule_read()
        for job in outputs.checkpoint_jobs:
            self.world.after(min(10 * self._delay_ms(), CHECKPOINT_MS_MAX), self._run_checkpoint_job, self.life, job)
        for session_id in outputs.client_reading or ():
            if session_id in self.clients:
                self.clients[session_id].was_held = True
        super().perform_outputs(outputs)
        for level, text, fields in outputs.log_events:
            if text.startswith("checkpoints differ"):
                raise Violation(f"S17 the same log produced different checkpoints: {fields}")
            if text == "checkpoint fetched" and self.world.rolled_back_at is not None:
                # It may replace the lost history, which no node can notice once the leader has compacted its log.
                self.world.rolled_back_at = self.world.tick()
            if text.startswith("set aside: this log is not") and self.world.rolled_back_at is not None:
                self.world.rolled_back_at = self.world.tick()  # Its replies so far may come from the lost history.
                self.is_corrupted |= fields["after_seq"] == 0  # A crash in this truncation can look like corruption.
                # The truncation may delete all checkpoints, which leaves a compacted log without its prefix.
                self.is_corrupted |= self.node is not None and self.node.raft.index.base_seq > 0
            if text == "handing over leadership" and str(fields.get("because")).startswith("the disk is slow"):
                self.world.count(SLOW_DISK_TRANSFERS)
            if text == "cluster time corrected":
                self.world.count("time corrections")
            if text.startswith("fetching a checkpoint"):
                self.world.count("checkpoints fetched")
            if text == "checkpoint fetched":
                self.world.count("checkpoints installed")
            if text == "handing over leadership" and fields.get("because") == "it is being removed":
                self.world.count("transfers for a removal")
            if not text.startswith(UNTRACED_EVENTS):
                self.world.log(f"{self.id} {level} {text} {fields}")

    def send(self, connection: Connection, data: bytes) -> None:
        self.network.write(connection, connection.side_of(self), data)

    def reply(self, connection: Connection, data: bytes) -> None:
        self.on_reply(connection)
        self.send(connection, data)

    def disconnect(self, connection: Connection) -> None:
        self.network.close(connection, connection.side_of(self))

    # The disk

    def _delay_ms(self) -> float:
        options = self.world.options
        if self.world.is_faulty and self.random.random() < options.disk_stall_chance:
            self.world.count("disk stalls")
            wait_ms = self.random.choice((100.0, 600.0, 2500.0, 6000.0))
            self.stalls_until_ms = max(self.stalls_until_ms, self.world.now_ms + wait_ms)
            return wait_ms
        return self.random.expovariate(1 / options.disk_ms)

    def _schedule_write(self) -> None:
        if not self._is_writing and self._ops:
            self._is_writing = True
            self.world.after(self._delay_ms(), self._write, self.life)

    def _write(self, life: int) -> None:
        if self.life != life or not self.is_up:
            return
        if self.is_paused:
            self.world.after(50, self._write, life)
            return
        self._is_writing = False
        ops, self._ops = self._ops, []
        try:
            self.writing.perform(ops)
        except DiskError as error:
            self._fail(error)
            return
        self._schedule_write()
        self._retry_writing(life)

    def _retry_writing(self, life: int) -> None:
        pause_s = self.writing.pause_s
        if pause_s is not None:
            self.world.after(pause_s * 1000, self._pause_writing, life)

    def _pause_writing(self, life: int) -> None:
        if self.life != life or not self.is_up or self._is_writing:
            return
        try:
            self.writing.pause()
        except DiskError as error:
            self._fail(error)
            return
        self._retry_writing(life)

    def _schedule_read(self) -> None:
        if not self._is_reading and self._reads:
            self._is_reading = True
            self.world.after(self._delay_ms(), self._read, self.life)

    def _read(self, life: int) -> None:
        if self.life != life or not self.is_up:
            return
        self._is_reading = False
        reads, self._reads = self._reads, []
        try:
            self.reading.perform(reads)
        except DiskError as error:
            self._fail(error)
            return
        self._schedule_read()

    def _run_checkpoint_job(self, life: int, job: Any) -> None:
        """Run a job of the checkpoint process. Until the faults stop, the node may crash in the middle of it."""
        if self.life != life or not self.is_up:
            return
        if self.random.random() < 0.1 and self.world.is_faulty:
            self.disk.stop_at = len(self.disk.calls) + self.random.randint(0, 12)
            with suppress(PowerFailure):
                job.perform(self.log)
            self.disk.stop_at = None
            self.world.count("checkpoints interrupted")
            self.crash(loses_power=self.random.random() < 0.5)
            self.world.after(self.random.choice(RESTART_DELAYS_MS), self.start)
            return
        self.world.count("checkpoints")
        self.post_all([job.perform(self.log)])

    # Connections

    def on_dialed(self, connection: Connection) -> None:
        self.connections[connection.ids[0]] = connection
        self.post(ev.LINK_DIALED, connection.ids[0], connection.ends[1].id, connection.channel, "sim")

    def on_accepted(self, connection: Connection) -> None:
        self.connections[connection.ids[1]] = connection
        self.post(ev.LINK_ACCEPTED, connection.ids[1], "sim")

    def on_client(self, connection: Connection) -> None:
        self.clients[connection.ids[1]] = connection
        if self.node is not None:
            self.post(CLIENT_CONNECTED, connection.ids[1], connection.ends[0].id)

    def must_serve(self, connection: Connection) -> bool:
        """Whether the process that accepted this connection is still running and not shutting down."""
        return self.is_up and self.life == connection.lives[1] and self.stopping_since_ms is None

    def must_answer(self, connection: Connection) -> bool:
        """Whether reply deadlines apply to this connection. They do not if the node was paused or held its input."""
        is_open = self.must_serve(connection) and all(connection.is_open)
        return is_open and not connection.was_held and not self.is_paused

    def on_data(self, connection: Connection, data: bytes) -> None:
        side = connection.side_of(self)
        if connection.lives[side] != self.life or not self.is_up:
            return
        number = connection.ids[side]
        if connection.is_between_members:
            self.post(ev.LINK_BYTES, number, data)
        elif self.node is None:
            self.network.close(self.clients.pop(number), 1)  # A node in repair mode would reply -LOADING.
        else:
            self.post_from_client(ev.CLIENT_BYTES, number, data)

    def on_finished(self, connection: Connection) -> None:
        """Handle a client's half-close."""
        if connection.lives[1] == self.life and self.node is not None:
            self.post_from_client(ev.CLIENT_EOF, connection.ids[1])

    def on_backed_up(self, connection: Connection, is_backed_up: bool) -> None:
        """Handle a client that stops or resumes reading its replies."""
        if connection.lives[1] == self.life and self.node is not None:
            connection.was_held = True
            self.post(ev.CLIENT_BACKED_UP, connection.ids[1], is_backed_up)

    def on_closed(self, connection: Connection) -> None:
        side = connection.side_of(self)
        if connection.lives[side] != self.life or not self.is_up:
            return
        if connection.is_between_members:
            if self.connections.pop(connection.ids[side], None) is not None:
                self.post(ev.LINK_CLOSED, connection.ids[side])
        elif self.clients.pop(connection.ids[1], None) is not None and self.node is not None:
            self.post(ev.CLIENT_GONE, connection.ids[1])
