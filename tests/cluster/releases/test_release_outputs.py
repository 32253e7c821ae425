"""The tools report one workload as the released versions do. New fields are allowed; lost or changed ones are not.

Each version runs the workload with its own server and its own tools.
"""

import json
import re
import shlex
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from kvclient.requests import parse_info
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster
from tests.support.releases import COMMITS, release_environment


def split(text):
    return [command.strip() for line in text.strip().splitlines() for command in line.split(";")]


# This uses every write command of 0.1.0, including writes that fail or change nothing.
WORKLOAD = split(r"""
    SET gone 1; FLUSHALL; FLUSHDB; SET k a; UPD k b; UPD k b; UPD missing x; SET k c XX; SET k d NX; SET k c GET
    SETNX k x; SETNX new x; GETSET k e; APPEND k f; APPEND empty ""; APPEND appended x; GETDEL new; GETDEL missing
    INCR n; INCR n; DECR n; INCRBY n 0; DECRBY n 5; INCR k; MSET a 1; MSET a 1 b 2 a 3; DEL missing; DEL a b a
    SET "two words" "line\nbreak"; SET "\x00\xff" "\xfe"; SET unicode é; SET k; SET k v NX XX; NOSUCHCOMMAND x
    GET k; MGET k missing; EXISTS k k; STRLEN k; TYPE k; DBSIZE; KEYS *; RANGE - +; DEBUG DIGEST; SELECT 16
""")
WORKLOAD_SINCE_0_2 = split("""
    SET t 1 EXAT 4000000000; INCR t; SET t 5 KEEPTTL; PERSIST t; SET t 6 KEEPTTL; EXPIREAT t 4000000001; EXPIRETIME t
    HSET h f 1 g 2; HINCRBY h f 2; HDEL h g; HGETALL h; RENAME h h2; COPY t t2; SETRANGE s 2 x; SETBIT s 0 1
    INCRBYFLOAT f 1.5; UNLINK f; MULTI; SET x 1; INCR h2; INCR x; EXEC; DEBUG DIGEST
    EVAL "return redis.call('SET', 'x', 'lua')" 0; EVAL "return {1, 'a', false}" 0; EVAL "return {err='MY error'}" 0
""")
ONE_SHOTS = split("""
    set o 1; set o 2 --nx; set o 3 --get; upd o 4; upd missing 1; incr o --by 2; decr o; append o 0
    get o; get missing; strlen o; type o; exists o; mset p 1 q 2; mget p missing; getdel o; del p q
    keys; scan --match k; range a z --limit 2; dbsize; ping; raw ECHO x
""")
LOG_VIEWS = split("""
    ; --from 5 --to 9; --last 3; --key k; --key a; --key missing; --term 1; --term 9; --records; --segments
    --verb UPD; --verb set; --verb DEL --verb APPEND; --verb TX; --verb FLUSHALL; --diff copy
""")
LOG_VIEWS_SINCE_0_2 = split("--from 54; --key t; --key h2; --verb HSET; --verb EXPIREAT; --state-at 20; --state-at 65")

# Only the type of these JSON fields is compared, because they hold prose or a default setting, or differ between runs.
VARYING_FIELDS = re.compile(
    r"time_ms|checksum|bytes|^size|^offset|address|^members$|process_id|summary|reason|^text|^clock_skew_ms$"
    r"|^kvnode_version$|^cluster_version|^earliest_restorable_ms$|_total_us$|^cluster_identity$|^redeliver_keys$"
)


def run_tools(cluster, lines, stdin=()):
    """Return {command line: (exit code, output)}."""
    addresses = ",".join(f"{cluster.host}:{port}" for port in cluster.client_ports.values())
    done = subprocess.run(
        [sys.executable, "-P", Path(__file__).with_name("tool_outputs.py")],
        input=json.dumps([(shlex.split(line), "\n".join(stdin)) for line in lines]),
        env=cluster.environment("A") | {"KVNODE_CLUSTER": cluster.spec, "KVCLIENT_NODES": addresses},
        cwd=cluster.directory,
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    return dict(zip(lines, json.loads(done.stdout), strict=True))


def in_both_formats(lines):
    return [line + option for line in lines for option in ("", " --json")]


def collect_outputs(cluster, version):
    started(cluster)
    # redis-py sends CLIENT SETINFO when it connects. The harness may have connected during loading, when INFO
    # commandstats counts nothing, so only a new connection ensures that every version lists this command.
    cluster.client("A", protocol=2).ping()
    lines = [
        "kvclient --pretty shell",
        *(f"kvclient {form} {command}" for form in ("--raw", "--pretty", "--json") for command in ONE_SHOTS),
        *("kvnode status --json", "kvclient status --json", "kvclient info", "kvclient info all"),
    ]
    views = [f"kvnode inspect-log A {view}" for view in LOG_VIEWS]
    outputs = run_tools(cluster, [*lines, "kvnode verify A --json"], WORKLOAD)

    cluster.stop("A")
    for name in ("copy", "corrupt"):
        shutil.copytree(cluster.data("A"), cluster.data(name))
    segment = min(cluster.data("corrupt").glob("*.log"))
    segment.write_bytes(segment.read_bytes().replace(b"appended", b"Appended"))
    views += ["kvnode verify copy", "kvnode verify corrupt", "kvnode inspect-log corrupt --from 2"]
    outputs |= run_tools(cluster, in_both_formats(views))

    if version != "0.1.0":
        started(cluster)
        views = [f"kvnode inspect-log A {view}" for view in LOG_VIEWS_SINCE_0_2]
        outputs |= run_tools(cluster, ["kvclient --raw shell", *in_both_formats(views)], WORKLOAD_SINCE_0_2)
    return outputs


@pytest.fixture(scope="module")
def outputs_of(tmp_path_factory):
    @cache
    def run(version):
        cluster = Cluster(tmp_path_factory.mktemp("outputs"), "A")
        if version != "current":
            cluster.environments["A"] = release_environment(version)
        try:
            return collect_outputs(cluster, version)
        finally:
            cluster.close()

    return run


def flatten(value, path=""):
    """Yield (path, value) for each leaf of a JSON value."""
    if isinstance(value, dict):
        for name, item in value.items():
            yield from flatten(item, f"{path}.{name}")
    elif isinstance(value, list):
        for index, item in enumerate(value):
            name = item.get("check", index) if isinstance(item, dict) else index  # verify may gain new checks.
            yield from flatten(item, f"{path}[{name}]")
    else:
        yield path, type(value) if VARYING_FIELDS.search(path.rpartition(".")[2]) else value


def comparable(command, output):
    """Return the parts of an output that programs can rely on, as a dictionary."""
    lines = output.splitlines()
    if command.startswith("kvclient info"):
        # The harness only sometimes connects while the node is loading.
        return dict.fromkeys(parse_info(output.encode()).keys() - {"errorstat_LOADING"}, "present")
    if command.startswith("kvnode inspect-log"):
        # A leader's first entry is VERSION or IDENTITY instead of NOOP if it raises the cluster version.
        lines = [line for line in lines if not re.search(r"\b(NOOP|VERSION|IDENTITY)\b", line)]
        if command.endswith("--json"):
            return {"count": len(lines), **dict(flatten([json.loads(line) for line in lines]))}
        if "--segments" in command:
            return {"totals": re.findall(r"\d+ segments?, \d+ records, \d+ entries", output)}
        if "--records" in command or "--diff" in command:  # The two releases lay these out differently.
            return {"count": len(lines)}
        if "--state-at" in command:  # Release 0.2.0 labels an expiry time "goes".
            lines = [line.replace("  goes ", "  expires ") for line in lines]
        # Since 0.2.0, a key that contains a space is quoted.
        return {"rows": [re.sub(r'\S+Z |"', "", line).split() for line in lines if not line.startswith("#")]}
    if command.endswith("--json"):
        return dict(flatten(json.loads(output)))
    if command.startswith("kvnode verify"):
        return {check: result for result, check in re.findall(r"(?m)^(OK|WARNING|FAILURE) +(\w+)", output)}
    return {"lines": lines}


@pytest.mark.parametrize("version", COMMITS)
def test_tools_report_the_workload_as_the_release_does(outputs_of, version):
    differences = []
    for command, (released_code, released_output) in outputs_of(version).items():
        assert released_code in (0, 1), f"{version} does not accept {command}"
        code, output = outputs_of("current")[command]
        if version == "0.2.0" and "inspect-log" in command and command in outputs_of("0.1.0"):
            # These are two regressions of 0.2.0: it logged UPD as SET, and --segments printed no totals.
            if re.search(r"--verb (UPD|set)|--segments$", command):
                continue
            output = output.replace("UPD", "SET")
        current = comparable(command, output) | {"exit code": code}
        released = comparable(command, released_output) | {"exit code": released_code}
        differences += [
            f"{command}: {name} was {value!r} and is {current.get(name, 'missing')!r}"
            for name, value in released.items()
            if current.get(name, "missing") != value
        ]
    assert not differences, "\n".join(differences)
