"""`kvnode kubernetes`: the members and the files of a cluster that the Helm chart runs."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from kvclient.cli.terminal import echo
from kvnode.admin.installation.layout import DEFAULT_ROOT, Layout, find_root
from kvnode.cli.cluster.member import changing
from kvnode.cli.common import config_option, interruptible
from kvnode.cli.connecting import connection_options
from kvnode.cli.node_addresses import node_option
from kvnode.cli.security.cert_options import ca_days_option, days_option, path_type
from kvnode.config.members import MEMBERS_MAX

_REPLICAS = click.IntRange(1, MEMBERS_MAX)
_folders_option = click.option(
    "--folders",
    metavar="DIR",
    type=path_type,
    help=f"Directory that `init` wrote. [default: that of the sourced env.sh, or {DEFAULT_ROOT}]",
)


@click.group(short_help="Create, scale and restore a cluster for the Helm chart.")
def kubernetes() -> None:
    """Manage the members and the Secret of the chart in deploy/helm. Every command can be interrupted and repeated.

    These commands are for those who keep the cluster's folders themselves; `helm install` alone needs none of them.
    They run kubectl with its current context, in the namespace that `init` was given.

    \b
    Exit codes:
      0    success
      1    kubectl failed, or the change is not finished; repeat it later
      2    invalid usage or files, or the folders are outdated or belong to another cluster
      130  interrupted by Ctrl-C (143: by SIGTERM)
    """


@kubernetes.command(short_help="Write a new cluster's files and the chart's values.")
@click.option("--image", metavar="IMAGE", required=True, help="The image built from deploy/docker, with its tag.")
@click.option("--namespace", metavar="NAME", default="kvnode", show_default=True, help="Each cluster needs its own.")
@click.option("--replicas", metavar="N", type=_REPLICAS, default=3, show_default=True, help="Number of members.")
@click.option("--out", metavar="DIR", type=path_type, default=DEFAULT_ROOT, show_default=True,
              help="Directory in which to create the folders.")  # fmt: skip
@click.option("--host", "hosts", metavar="HOST", multiple=True,
              help="Another host for all member certificates, such as a load balancer. May be repeated.")  # fmt: skip
@days_option
@ca_days_option("--ca-days")
def init(out: Path, namespace: str, **options: Any) -> None:
    """Write the folders of `kvnode init` for pods, and operator/values.yaml. This does not contact Kubernetes."""
    with interruptible("nothing was written"):
        from kvnode.admin.installation.instructions import shell_path
        from kvnode.admin.kubernetes.pod_folders import create

        create(out, namespace, **options)
    operator = Layout(out).operator
    values = operator.chart_values
    echo(
        f"Wrote {out}. Keep it private and back it up, because Kubernetes does not get the CA's key.\n"
        f"Check the sizes in {values}, and then run:\n"
        f"  . {shell_path(operator.environment)}\n"
        f"  kubectl create namespace {namespace}\n"
        "  kvnode kubernetes push\n"
        f"  helm install kvnode deploy/helm -n {namespace} -f {shell_path(values)} --wait --wait-for-jobs\n"
        f"  kubectl -n {namespace} port-forward kvnode-0 3000 &\n"
        "  kvnode status\n"
        "Then archive the data, as docs/reference/CONTAINERS.md describes."
    )


@kubernetes.command(short_help="Copy the members' files to the Secret.")
@_folders_option
def push(folders: Path | None) -> None:
    """Copy the members' settings and certificates, and operator/users.acl, to the Secret. Run a pod for each member.

    Running nodes load changed certificates and local users within a minute or two. If operator/archive.env exists,
    the archiver gets its files in a second Secret, and restarts if they have changed.
    """
    with interruptible("run the command again"):
        from kvnode.admin.kubernetes.pods import Pods

        Pods(_root(folders), echo).push()


@kubernetes.command(short_help="Add or remove members together with their pods.")
@click.argument("replicas", metavar="N", type=_REPLICAS)
@click.option("--timeout", type=click.FloatRange(0.01), default=3600.0, show_default=True,
              metavar="SECONDS", help="Time to wait for the whole change.")  # fmt: skip
@days_option
@_folders_option
@node_option("Reach the cluster through this address. The default is KVCLIENT_NODES.")
@config_option
@connection_options
def scale(replicas: int, folders: Path | None, **options: Any) -> None:
    """Change to N members, one at a time. This needs env.sh, and a port-forward to a pod that stays.

    A pod that returns after a removal gets a new member id, certificate and data directory. No volume is deleted.
    To cancel an unfinished change, scale to the earlier number.
    """
    from kvnode.admin.kubernetes.pods import Pods
    from kvnode.admin.kubernetes.scaling import scale_to

    root = _root(folders)
    # The instructions of `kvnode member` are for machines.
    with changing(root, say=lambda text: None, cluster=None, **options) as changes:
        Pods(root, echo).require_chart()
        scale_to(replicas, root, changes, lambda: Pods(root, echo).push(), echo)


@kubernetes.command(short_help="Apply the result of `kvnode restore` to the pods.")
@click.option("--undo", is_flag=True, help="Cancel an interrupted restore, after `kvnode restore --undo`.")
@_folders_option
def restore(undo: bool, folders: Path | None) -> None:
    """Stop all pods, restore operator/cluster.restore to their volumes, and start them. The old data is kept."""
    with interruptible("run the command again, because the pods may be waiting for it"):
        from kvnode.admin.kubernetes.pods import Pods

        Pods(_root(folders), echo).restore(undo=undo)


def _root(given: Path | None) -> Path:
    return find_root(given, os.environ.get("KVCLIENT_TLS_CA_FILE")) or Path(DEFAULT_ROOT)
