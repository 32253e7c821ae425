"""Run the examples in the manual as they are written. Only the ports differ."""

import os
import re
import shlex
import signal
import subprocess
from contextlib import suppress

from kvnode.cli.timestamps import parse_moment
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import ROOT, Cluster, free_ports, program
from tests.support.cluster.manual import blocks, section_blocks, with_ports_of

SHELL_PROMPT = "127.0.0.1:3000> "
TOUR = "Start a cluster", "Kill a node", "Inspect the log"
WAIT_FOR_ALL = "until [ $(kvnode status | grep -c ' 0  ok$') = 3 ]; do sleep 0.5; done"


def run_script(tmp_path, script):
    """Run a shell script that must succeed, stop whatever it left running, and return its output."""
    cluster = Cluster(tmp_path / "exercise")
    for name in ("kvnode", "kvclient"):
        (tmp_path / name).write_text(f'#!/bin/sh\nexec {shlex.join(program(name))} "$@"\n')
        (tmp_path / name).chmod(0o755)
    environment = cluster.environment("A") | {
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "KVNODE_CLUSTER": cluster.spec,
        "XDG_STATE_HOME": str(tmp_path / "state"),
    }
    environment.pop("KVCLIENT_NODES", None)

    with (tmp_path / "output").open("w") as file:
        streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
        command = ["sh", "-eux", "-c", with_ports_of(cluster, script)]
        shell = subprocess.Popen(command, cwd=cluster.directory, env=environment, start_new_session=True, **streams)
    try:
        with suppress(subprocess.TimeoutExpired):
            shell.wait(240)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGTERM)
    output = (tmp_path / "output").read_text()
    assert shell.wait() == 0, output
    return output


def as_script(transcript):
    """Turn a terminal transcript into a script that also checks each reply of the kvclient shell.

    The script waits where a reader would: for nodes to start, and for the election after a kill.
    """
    lines = transcript.splitlines()
    for line, following in zip(lines, [*lines[1:], ""], strict=True):
        if line.startswith(SHELL_PROMPT):
            reply = f"$(echo {shlex.quote(line.removeprefix(SHELL_PROMPT))} | kvclient --pretty shell 2>&1)"
            yield f'test "{reply}" = {shlex.quote(following)}'
        elif line.startswith("$ make run"):  # The cluster runs in another terminal, so `wait` does not wait for it.
            yield from ("(kvnode cluster > cluster.log &)", WAIT_FOR_ALL)
        elif line.startswith("$ ") and "activate" not in line:
            yield line.removeprefix("$ ")
            if line.endswith("&"):
                yield WAIT_FOR_ALL
            elif "kill -9" in line:
                yield "until kvnode status --writes > /dev/null; do sleep 0.5; done"


def transcript_of(*headings):
    return "".join(block for heading in headings for block in section_blocks(heading, "console"))


def script_of(*headings):
    return "\n".join(as_script(transcript_of(*headings)))


def test_every_command_of_the_readme_works_when_it_is_followed_from_the_top(tmp_path):
    (outside,) = re.findall(r"(?ms)^```\n(make.*?)```", (ROOT / "README.md").read_text(encoding="utf-8"))
    assert [line.split()[:2] for line in outside.splitlines()] == [["make", "run"], ["make", "test"]]
    output = run_script(tmp_path, "\n".join(as_script("".join(blocks("README.md", "console")))))
    assert 'node=B event="caught up"' in output
    assert re.search(r"SET +color green\n.*UPD +color blue\n(.*\n)*.*SET +size large\n", output)
    assert re.search(r"Recovered 2 keys\.\n(.*\n)*green\n", output)


def test_the_development_node_serves_alone_and_keeps_its_data(tmp_path):
    port, peer_port = free_ports(2)
    transcript = transcript_of("Run one node for development").replace("6379", str(port))
    command, url, write, _ = (line.removeprefix("$ ") for line in transcript.splitlines())
    start = f"{command}/{peer_port} > url &\nuntil grep -sx {url} url; do sleep 0.2; done"
    read = f'test "$(kvclient --node {url} get greeting)" = hello'
    stop = "kill $!; wait $!; rm url"
    run_script(tmp_path, "\n".join([start, write, stop, "test -d kvnode-data", start, read, stop]))


def test_the_tour_repairs_a_corrupt_log(tmp_path):
    script = f"""
        {script_of(*TOUR)}
        printf X | dd of=data/B/00000000000000000001.log bs=1 seek=209 conv=notrunc status=none
        kvnode verify data/B | grep -v OK
        kvnode start --id B --data data/B &
        {WAIT_FOR_ALL}
        kvnode inspect-log --diff data/A data/B
        kill $!; wait
        {script_of("The history of a key", "kvclient", "Shell")}
    """
    before, _, after = run_script(tmp_path, script).partition("healed: the log is whole again")
    for text in ("checksum mismatch", "`kvnode start` would enter repair mode"):
        assert text in before
        assert text in "".join(blocks("docs/reference/STATUS.md", "text"))
    for output in (before, after, transcript_of(*TOUR)):
        assert "both logs end there and are identical" in output


def test_the_python_examples_work(make_cluster):
    cluster = started(make_cluster())
    names = {}  # Later examples continue the earlier ones.
    headings = "Any client, at any node", "kvclient", "Python library", "From Python"
    for example in (block for heading in headings for block in section_blocks(heading, "python")):
        exec(with_ports_of(cluster, example), names)
    names["client"].close()
    assert (names["job"], names["message"].data) == (b"resize:17", b"4711")
    assert cluster.client("A").mget("session:4711", "greeting") == [b"Ada", b"hello"]


def test_a_local_cluster_is_restored(tmp_path):
    restore_and_start = section_blocks("Restore a local cluster", "sh")[0].strip()
    script = f"""
        kvnode cluster > cluster.log &
        kvnode status --wait 200
        kvclient set greeting hello; kvnode backup monday.backup; kvclient del greeting
        kill $!; wait
        {restore_and_start} > cluster.log &
        kvnode status --wait 200
        kvclient get greeting; kvclient raw DEBUG DIGEST
    """
    output = run_script(tmp_path, script)
    saved, restored = re.findall(r"^digest (\w+)", output, re.MULTILINE)
    assert {"hello", saved, restored} <= set(output.splitlines())


def test_the_runbook_undoes_each_mistake(tmp_path):
    save, undo, merge, replace, from_backup = (block.strip() for block in blocks("docs/guide/RECOVER.md", "sh")[:5])
    assert all(re.fullmatch("kvnode recover.*", each) for each in (save, undo, merge, replace, from_backup))
    is_paid = 'test "$(kvclient get order:1)" = paid'
    script = f"""
        kvnode cluster > cluster.log &
        {WAIT_FOR_ALL}
        kvclient set order:1 paid; kvclient raw RPUSH queue old; kvclient raw FLUSHALL; kvclient raw RPUSH queue new
        {save} | grep FLUSHALL
        {undo} --yes; {is_paid}
        {merge} --yes; test "$(kvclient raw LPOP queue)" = old
        before=@$(date +%s.%3N); kvclient set order:1 garbage
        {replace.replace("'10 minutes ago'", "$before")} --yes; {is_paid}
        kvnode backup monday.backup; kvclient del order:1
        {from_backup} --yes; {is_paid}
    """
    run_script(tmp_path, script)


def test_the_past_returns_as_the_manual_says(tmp_path):
    port, peer_port = free_ports(2)
    examples = (section_blocks(each, "sh")[0] for each in ("Look at the past", "Rehearse a restore", "Fill staging"))
    look, rehearse, stage = (block.strip().replace("s3://bucket/prod", "archive") for block in examples)
    script = f"""
        kvnode cluster > cluster.log &
        {WAIT_FOR_ALL}
        kvclient set order:1 paid; before=@$(date +%s.999); sleep 1; kvclient set order:1 refunded
        {look.replace("'10 minutes ago'", "$before")} > printed; grep paid printed
        test "$(kvclient get order:1)" = refunded
        kvnode archive archive --once
        {rehearse.replace("pytest checks/", "kvclient get order:1")} > printed; grep refunded printed
        {stage.replace("6380", f"{port}/{peer_port}")} > staging.url &
        until test -s staging.url; do sleep 1; done
        test "$(kvclient --node :{port} --password-file staging/password get order:1)" = refunded
    """
    run_script(tmp_path, script)


def test_a_cache_is_declared_evicted_and_undeclared(tmp_path):
    by_database, by_pattern, undeclare = (block.strip() for block in blocks("docs/guide/CACHE.md", "sh"))
    script = f"""
        pages() {{ for n in $(seq 30); do echo SETRANGE $1$n 100000 x; echo EXPIRE $1$n 3600; done; }}
        fill() {{ pages $2 | kvclient --db $1 shell --fail; }}
        kvnode cluster > cluster.log &
        {WAIT_FOR_ALL}
        kvclient set cache:lock:1 held --ex 3600
        {by_database.replace("1GiB", "1MiB")}; fill 15 page:
        {by_pattern}; fill 0 cache:
        test "$(kvclient get cache:lock:1)" = held
        {undeclare}; fill 0 cache:new: 2>&1 | grep OOM
    """
    run_script(tmp_path, script)


def test_a_setting_is_changed_and_read(tmp_path):
    script = f"""
        kvnode cluster > cluster.log &
        {WAIT_FOR_ALL}
        {section_blocks("Settings", "sh")[0]}
    """
    assert "4GiB" in run_script(tmp_path, script).splitlines()


def test_the_time_examples_are_the_same_time():
    page = (ROOT / "docs/reference/RECOVERY.md").read_text(encoding="utf-8")
    table = page.partition("Examples of the same time")[2].partition("\n\n")[0]
    assert {parse_moment(text) for text in re.findall(r"`(.*?)`", table)} == {1798192680000}
