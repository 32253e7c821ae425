"""Run many kvnode and kvclient command lines in one process, which avoids a Python start for each.

Reads a JSON list of [arguments, standard input] and prints a JSON list of [exit code, standard output]. It is run as a
script, so PYTHONPATH selects the release.
"""

import json
import sys

from click.testing import CliRunner

import kvclient.cli
import kvnode.cli

PROGRAMS = {"kvnode": kvnode.cli.main, "kvclient": kvclient.cli.main}

if __name__ == "__main__":
    results = [
        CliRunner().invoke(PROGRAMS[name], arguments, input=stdin, prog_name=name, catch_exceptions=False)
        for (name, *arguments), stdin in json.load(sys.stdin)
    ]
    json.dump([(result.exit_code, result.stdout) for result in results], sys.stdout)
