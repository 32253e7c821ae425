"""Command line for the soak test in run.py. After a failure, it keeps the files and exits with 1."""

import shutil
import tempfile
from pathlib import Path

import click

from tests.soak.levels import table
from tests.soak.run import Soak

WARM_UP_MINUTES_MIN = 8
"""By then, every node has been the leader, its caches are full, and the log and the archive have been pruned."""
JUDGED_MINUTES_MIN = 15


@click.command()
@click.option("--minutes", default=120.0, show_default=True, help="Duration of the load.")
@click.option("--keep", is_flag=True, help="Keep samples.csv, the server logs and the data even if the test passes.")
def main(minutes, keep):
    """Check that memory, disk usage and open files stay level under a steady load, and that nothing is lost."""
    directory, warm_up = Path(tempfile.mkdtemp(prefix="kvnode-soak-")), max(WARM_UP_MINUTES_MIN, minutes / 4)
    libraries = ["celery", "bullmq"] if shutil.which("npm") else ["celery"]
    click.echo(f"Running with {' and '.join(libraries)} in {directory}. The figures are for A, B, C and the archiver.")
    soak = Soak(directory, libraries, click.echo)
    soak.run(60 * minutes, 60 * warm_up)
    if minutes < warm_up + JUDGED_MINUTES_MIN:
        click.echo(f"NOT JUDGED: growth shows only in a run of {warm_up + JUDGED_MINUTES_MIN} minutes or more.")
    else:
        click.echo(f"Medians of each third of the run after minute {warm_up:.0f}:\n{table(soak.series)}")
        if not all(series.is_level() for series in soak.series.values()):
            raise SystemExit(f"FAILED: see {directory}/samples.csv")
        click.echo("PASSED")
    if not keep:
        shutil.rmtree(directory)


main()
