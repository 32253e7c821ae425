"""`kvnode client-config`: print a client library's configuration for a running cluster."""

from __future__ import annotations

from math import inf
from typing import Any

import click

from kvclient.cli.terminal import echo
from kvnode.cli.common import interruptible, warn
from kvnode.cli.finding import cluster_options, find_cluster

LIBRARIES = ("celery", "redis-py", "rq", "django", "bullmq", "sidekiq")
JOB_LIBRARIES = ("celery", "rq", "bullmq", "sidekiq")
CACHE_DB = 15
"""Django's cache.clear() deletes a whole database, which must not be the one with the jobs."""


@click.command("client-config", short_help="Print a client library's configuration for this cluster.")
@click.argument("library", type=click.Choice(LIBRARIES, case_sensitive=False))
@click.option(
    "--app-user",
    metavar="NAME",
    help="User of the application. [default: app, or your own if that is no admin or is the only user]",
)
@click.option("--worker", is_flag=True, help="Print the file for job workers, which log in as the worker_user.")
@click.option(
    "--db", metavar="N", type=click.IntRange(0, 15), help=f"Database to use. [default: 0; for django, {CACHE_DB}]"
)
@cluster_options
def client_config(library: str, app_user: str | None, worker: bool, db: int | None, **options: Any) -> None:
    """Print a source file that connects the library to this cluster, and follows the leader when a node fails.

    Its first line says how to use it. Print it again after you change the members or request_timeout_ms.

    \b
    The file holds no secret. If the cluster needs them, it reads these variables:
      REDIS_PASSWORD                   the password of the application's user
      REDIS_CA_FILE                    the CA file, if its path differs from yours
      REDIS_CERT_FILE, REDIS_KEY_FILE  the application's certificate and key

    \b
    Exit codes:
      0    success
      1    no member is available, or (with --worker) the cluster has no worker_user
      2    invalid usage, or access was denied
      130  interrupted by Ctrl-C (143: by SIGTERM)
    """
    if worker and app_user:
        raise click.UsageError("--worker and --app-user are mutually exclusive; the setting worker_user names the user")
    if db is None:
        db = CACHE_DB if library == "django" else 0
    with interruptible("nothing was changed"):
        from kvnode.admin.client_config.profile import Process, read_profile
        from kvnode.admin.client_config.rendering import render

        process: Process = "worker" if worker else "producer" if library in JOB_LIBRARIES else "other"
        profile = read_profile(find_cluster(timeout=inf, **options), app_user, warn, process)
        echo(render(library, profile, db).rstrip())
