"""The image's health check: `probe.py /healthz` or `probe.py /readyz` exits with 0 if the node answers 200.

It finds the node through the container's variables and KVNODE_CONFIG, and cannot see the options of `kvnode start`.
A node that stands in for Redis needs no HTTP port, so any reply to PING passes for /healthz.
"""

import os
import socket
import ssl
import sys
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

from kvnode.config.config import ConfigError, load

TIMEOUT_S = 8
LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1"}
ADDRESS_FILE = Path("/dev/shm/kvnode-address")
"""entrypoint.py writes it for a node that stands in for Redis."""


def ping() -> int:
    host, port = ADDRESS_FILE.read_text().split()
    try:
        with socket.create_connection((host, int(port)), TIMEOUT_S) as connection:
            connection.sendall(b"PING\r\n")
            return 0 if connection.recv(1) else 1
    except OSError as error:
        print(f"cannot reach port {port}: {error}")
        return 1


def connect() -> HTTPConnection:
    config = load({}, os.environ)
    if not config.http:
        raise OSError("the setting `http` is empty")
    host, _, port = config.http.rpartition(":")
    host = host.strip("[]")
    address = LOOPBACK.get(host, host), int(port)
    if not config.tls_cert_file:
        return HTTPConnection(*address, timeout=TIMEOUT_S)
    # The probe sends no secret, and the node's certificate need not name the loopback address.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if config.tls_client_certificates == "required":
        context.load_cert_chain(config.tls_cert_file, config.tls_key_file)
    return HTTPSConnection(*address, timeout=TIMEOUT_S, context=context)


def main(path: str = "/healthz") -> int:
    """Docker reserves the exit code 2, so every failure is 1."""
    if path == "/healthz" and ADDRESS_FILE.exists():
        return ping()
    try:
        connection = connect()
        connection.request("GET", path)
        response = connection.getresponse()
        print(response.status, response.read().decode(errors="replace").strip())
    except (ConfigError, HTTPException, OSError) as error:
        print(f"cannot get {path}: {error}")
        print("This check cannot see the options of `kvnode start`; use KVNODE_* variables or the configuration file.")
        return 1
    return 0 if response.status == 200 else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
