"""The life cycle of a node process: bind the ports, open the log, serve, and return an exit code.

The ports are bound first, for two reasons. A second process with the same ports fails before it touches the data
directory, and clients get -LOADING while the log is being replayed or repaired.
"""

from __future__ import annotations

import asyncio
import errno
import os
import resource
import signal
import socket
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final, cast

import google_crc32c
import uvloop

from kvnode import log_events, portability
from kvnode.config.config import Config, parse_address
from kvnode.config.members import Address, is_loopback
from kvnode.log.errors import DiskError
from kvnode.node.cluster.split_guard import SecondCluster
from kvnode.node.node import Node
from kvnode.runtime.access_files import AccessFiles, Exposure, Origin
from kvnode.runtime.connections import ClientConnection, Hub, LinkConnection
from kvnode.runtime.disk.opening import StartError, mark_outdated, open_machine
from kvnode.runtime.exit_codes import EXIT_STOPPED, log_fatal_error
from kvnode.runtime.listening import BACKLOG, listen
from kvnode.runtime.loop import Runtime
from kvnode.runtime.peers.address_book import AddressBook
from kvnode.runtime.peers.dialing import Wakeup
from kvnode.runtime.server_log import follow_level, make_logger
from kvnode.runtime.tuning.garbage import collect_regularly, release_memory
from kvnode.runtime.tuning.huge_pages import HugePages
from kvnode.scripting import interning

RESERVED_FILES = 100
"""File descriptors reserved for the log, peer connections and listening sockets."""
HTTP_CONNECTIONS_MAX: Final = 128
"""Limit on the connections to the HTTP port. Their file descriptors are reserved in addition."""
CONSECUTIVE_REPAIRS_MAX = 10
"""Limit on consecutive repairs. If the log is still corrupt after this many, the disk is considered faulty."""

OnServing = Callable[[Node, Any], bool]


class AddressUnavailableError(StartError):
    """The listen address or hostname is not available. A later start may succeed once the network is up."""

    exit_code = 5


def serve(config: Config, origin: Origin, on_serving: OnServing | None) -> int:
    """Run the node until it stops, and return the exit code. Raises StartError.

    `on_serving` is called with the node and the logger once a leader is known, and again until it returns True.

    The caller must then exit without interpreter cleanup, because a background thread may be blocked in a DNS lookup
    for up to a minute. The event loop is left open for the same reason.
    """
    me = config.me
    access_files = AccessFiles(config, origin)  # Safety: The users are known before a port opens.
    hosts = config.client_hosts or (config.listen or me.host,)
    clients = [listener for host in hosts for listener in _listen(host, me.client_port)]
    sentinel_port = me.client_port + config.sentinel_port_offset
    if config.sentinel_port_offset:  # Safety: As one of `clients`, it gets the same protection and limits.
        clients += _listen(config.listen or me.host, sentinel_port, " for Sentinel clients")
    # Safety: `listen` opens a single node to clients, but no password would protect its peer port.
    is_private = config.is_single and is_loopback(me.peer_host)
    peers = _listen(me.peer_host if is_private else config.listen or me.peer_host, me.peer_port)
    http = _listen(*parse_address(config.http), " for HTTP") if config.http else []
    access_files.check_exposure(Exposure(*(not _are_on_loopback(each) for each in (clients, peers, http))))
    return uvloop.new_event_loop().run_until_complete(_serve(config, access_files, clients, peers, http, on_serving))


def _listen(host: str, port: int, purpose: str = "") -> list[socket.socket]:
    try:
        return listen(host, port)
    except OSError as error:
        may_come = isinstance(error, socket.gaierror) or error.errno == errno.EADDRNOTAVAIL
        reason = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or str(error)
        refusal = AddressUnavailableError if may_come else StartError
        raise refusal(f"cannot listen on {Address(host, port)}{purpose}: {reason}") from error


def _are_on_loopback(listeners: list[socket.socket]) -> bool:
    return all(is_loopback(listener.getsockname()[0]) for listener in listeners)


def _within_file_limit(config: Config, logger: Any) -> Config:
    """Raise the open file limit as far as possible, and return `config` with connection limits that fit within it.

    Otherwise connections could use up the file descriptors that the log needs.
    """
    files_max = portability.open_files_max()
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    reserved = RESERVED_FILES + (HTTP_CONNECTIONS_MAX if config.http else 0)
    config = replace(config, client_files_max=files_max - reserved - config.handshakes_max)
    if config.clients_max <= config.client_files_max:
        return config
    clients_max = max(1, min(config.clients_max, files_max - reserved))
    handshakes_max = min(config.handshakes_max, RESERVED_FILES // 4)
    if clients_max < config.clients_max:
        logger.warning(log_events.FILE_LIMIT_LOW, clients_max=clients_max, handshakes_max=handshakes_max)
    return replace(config, clients_max=clients_max, handshakes_max=handshakes_max)


async def _serve(
    config: Config,
    access_files: AccessFiles,
    clients: list[socket.socket],
    peers: list[socket.socket],
    http: list[socket.socket],
    on_serving: OnServing | None,
) -> int:
    loop = asyncio.get_running_loop()
    logger = make_logger(config.id, config.log_level, config.log_format)
    address_book = AddressBook(_within_file_limit(config, logger), logger)
    config = address_book.config
    follow_level(lambda: config.log_level)
    runtime = Runtime(config, access_files.access, loop, logger)
    wakeup = Wakeup()
    access_files.attach(runtime.hub, logger)
    loop.set_exception_handler(lambda _, context: runtime.on_loop_error(context))
    runtime.every_second()
    collect_regularly(loop)
    runtime.pulse_thread.start()
    if google_crc32c.implementation == "c":
        runtime.watchdog.start()
    else:  # The pure-Python checksum of a large value could trigger the watchdog.
        logger.warning(log_events.NO_FAST_CHECKSUMS)
    if not interning.is_supported():
        logger.warning(log_events.NO_FAST_LUA_STRINGS)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:  # Keep ignoring an ignored signal, as under nohup.
            loop.add_signal_handler(number, runtime.drain)
    others = [member.peer_host for member in config.peers]
    if _are_on_loopback(peers) and not all(map(is_loopback, others)):
        logger.warning(log_events.LISTENING_ON_LOOPBACK, address=config.me.peer_address)

    async def serve_at(listeners: list[socket.socket], make: Callable[[Hub], object]) -> list[asyncio.Server]:
        protocol = lambda: cast(asyncio.Protocol, make(runtime.hub))  # noqa: E731
        return [await loop.create_server(protocol, sock=each, backlog=BACKLOG) for each in listeners]

    def accept_peer(hub: Hub) -> LinkConnection:
        wakeup.wake()
        return LinkConnection(hub)

    for listener in clients:
        address = Address(*listener.getsockname()[:2])
        is_sentinel = address.port != config.me.client_port
        runtime.client_servers += await serve_at([listener], partial(ClientConnection, is_sentinel=is_sentinel))
        if is_sentinel:
            logger.info(log_events.LISTENING_FOR_SENTINEL, address=str(address))
        else:
            runtime.client_listeners.append(listener)
    peer_servers = await serve_at(peers, accept_peer)
    http_servers: list[asyncio.Server] = []  # They stay open during a graceful shutdown, so that /readyz reports it.
    if http:
        from kvnode.runtime.http.server import HttpServer

        http_server = HttpServer(runtime.hub, runtime.cluster_status, logger, HTTP_CONNECTIONS_MAX)
        http_servers = await serve_at(http, lambda _: http_server.make_protocol())
        logger.info(log_events.LISTENING_FOR_HTTP, address=config.http)
    announcing = [_call_when_led(runtime.hub, on_serving, logger)] if on_serving else []
    tasks = asyncio.gather(access_files.watch(), address_book.dial_all(runtime.hub, wakeup), *announcing)
    tasks.add_done_callback(runtime.on_tasks_done)
    if config.huge_pages:
        HugePages().start()
    try:
        await _run_incarnations(config, runtime, wakeup, logger)
        for server in (*runtime.client_servers, *peer_servers, *http_servers):
            server.close()
        tasks.cancel()
        await runtime.close()
    except StartError:
        raise
    except BaseException as error:
        if isinstance(error, SecondCluster):
            mark_outdated(config, error)
        return log_fatal_error(logger, error)
    logger.info(log_events.STOPPED)
    return EXIT_STOPPED


async def _call_when_led(hub: Hub, callback: OnServing, logger: Any) -> None:
    while not (hub.node and hub.node.raft.leader and callback(hub.node, logger)):  # noqa: ASYNC110 - It has no event.
        await asyncio.sleep(0.02)


async def _run_incarnations(config: Config, runtime: Runtime, wakeup: Wakeup, logger: Any) -> None:
    """Run one incarnation after another, until the process is asked to stop or fails."""
    incarnations_without_node = 0
    while True:
        opening = asyncio.ensure_future(open_machine(config, runtime.process, runtime.timeline_logger))
        waits: list[asyncio.Future[Any]] = [opening, runtime.stopped]
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        if not opening.done():  # The process is stopping while the log is still being read.
            runtime.stopped.result()  # Raises the fatal error, if any, such as an earlier disk failure.
            return
        runtime.begin(*opening.result())
        wakeup.wake()
        incarnations_without_node = 0 if runtime.hub.node else incarnations_without_node + 1
        if incarnations_without_node > CONSECUTIVE_REPAIRS_MAX:
            raise DiskError(f"The log in {config.data} is still corrupt after repeated repairs. Replace the disk.")
        if runtime.hub.node:
            me = config.me
            logger.info(log_events.SERVING, clients=me.client_address, members=me.peer_address, process_id=os.getpid())
        await asyncio.wait([runtime.over, runtime.stopped], return_when=asyncio.FIRST_COMPLETED)
        if runtime.stopped.done():
            runtime.stopped.result()
            return
        await runtime.end_incarnation()
        del opening, waits  # They refer to the old node, whose data must be freed before the next one loads.
        release_memory()
