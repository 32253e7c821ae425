"""`kvnode init`: write the configuration, certificates and admin password of a new cluster."""

from __future__ import annotations

from pathlib import Path

import click

from kvnode.admin.installation.layout import DEFAULT_ROOT
from kvnode.cli.common import interruptible
from kvnode.cli.security.cert_options import ca_days_option, days_option, path_type


@click.command(short_help="Write the files of a new cluster with TLS and a password.")
@click.option("--cluster", metavar="MEMBERS", required=True,
              help="Comma-separated list of all members, each as ID=host:port[/peerport].")  # fmt: skip
@click.option("--out", metavar="DIR", type=path_type, default=DEFAULT_ROOT, show_default=True,
              help="Directory in which to create the folders.")  # fmt: skip
@click.option("--data", metavar="DIR", default="~/kvnode-data", show_default=True,
              help="Each node keeps its data in DIR/ID on its own machine.")  # fmt: skip
@click.option("--listen", metavar="HOST", default="",
              help="Host that the nodes bind to, such as 0.0.0.0. [default: each member's own host]")  # fmt: skip
@click.option("--http", metavar="HOST:PORT", default="",
              help="Address at which each node serves metrics, probes and the live page, such as 0.0.0.0:8080. Members "
              "on the same host get consecutive ports. This also creates the user `metrics`.")  # fmt: skip
@click.option("--sentinel-port-offset", metavar="N", type=int,
              help="Open a Sentinel port at each client port plus N; 0 disables it. [default: 20000]")  # fmt: skip
@click.option("--cluster-name", metavar="NAME", default="",
              help="Name that distinguishes this cluster from others. [default: a random one]")  # fmt: skip
@click.option("--host", "hosts", metavar="HOST", multiple=True,
              help="Another host for all member certificates, such as a load balancer. May be repeated.")  # fmt: skip
@days_option
@ca_days_option("--ca-days")
def init(
    cluster: str,
    out: Path,
    data: str,
    listen: str,
    http: str,
    sentinel_port_offset: int | None,
    cluster_name: str,
    hosts: tuple[str, ...],
    days: int,
    ca_days: int,
) -> None:
    """Write the files of a new cluster that requires TLS and a password, and print the commands that start it.

    Each member gets a folder node-ID with its configuration, certificate, key and local users. `sh push.sh` copies the
    folders to their servers over SSH, and installs the systemd unit kvnode.service. A folder also works in any other
    place. Its admin.password is only for running tools there, and can be deleted. The folder `operator` has the key of
    the cluster's certificate authority (CA), the credentials for tools, and the copy of the ACL file to edit. No node
    needs it.

    Nothing is overwritten. To secure a cluster that already has data, use `kvnode cert` and `kvnode user` instead.

    \b
    Exit codes:
      0    the folders were written
      1    a file could not be written; nothing is left behind
      2    invalid usage, or a folder or data directory already exists
      130  interrupted by Ctrl-C (143: by SIGTERM)
    """
    with interruptible("nothing was written"):
        from kvnode.admin.installation.creating import configure, write_folders
        from kvnode.admin.installation.instructions import next_steps

        configs = configure(cluster, data, listen, cluster_name, http, sentinel_port_offset)
        write_folders(out, configs, hosts, days, ca_days)
    click.echo(next_steps(out, configs))
