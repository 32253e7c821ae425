"""Lets a store evaluate commands without a node."""

from kvnode.scripting.host import ScriptHost
from kvnode.store import running
from kvnode.store.evaluation import Evaluation
from kvnode.store.host import EvaluationHost


class OpenScriptHost(ScriptHost):
    def may_call(self, command):
        return True

    def may_use_all_keys(self, command):
        return True


def new_evaluation(keyspace):
    """Return an evaluation whose host allows everything, and whose time stands still."""
    host = EvaluationHost(
        why_not_version=lambda version: "",
        why_not_settings=lambda before, after: "",
        admit_events=lambda size: True,
        admits_above_maxmemory=lambda spec, command: False,
        eviction_ceiling=lambda: 0,
        check_script_call=lambda spec, command: None,
        count_subscribers=lambda channel, is_shard: 0,
        stopwatch=float,
        pulse=lambda: None,
        scripts=None,
    )
    return Evaluation(keyspace, host, running.run, running.grows)
