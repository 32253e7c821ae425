"""The tables of settings and metrics. Each replaces the text between two markers in a page that people write."""

from kvnode.cli.setting_options import describe_default
from kvnode.config.config import CHANGEABLE
from kvnode.config.layers import CLUSTER_SETTINGS
from kvnode.config.settings import ACCESS_SETTINGS, SETTINGS
from kvnode.config.topics import TOPICS
from kvnode.runtime.http.metrics_table import DEFINITIONS, HISTOGRAMS, INFO_HELP, QUEUE_LABELS, QUEUE_METRICS


def _table(*rows):
    heading, *body = rows
    lines = [heading, ["---"] * len(heading), *body]
    return "\n".join("|" + "|".join(f" {cell} " if cell else " " for cell in line) + "|" for line in lines)


def _text(help_):
    return help_.replace("*", r"\*").replace("|", r"\|")


def settings():
    heading = "Setting", "Default", "Range", "Meaning"
    return "\n\n".join(f"### {title}\n{_table(heading, *map(_setting, names))}" for title, names in TOPICS.items())


def _setting(name):
    default, (summary, minimum, maximum) = SETTINGS[name].default, SETTINGS[name].metadata.values()
    mark = "†" if name in CHANGEABLE else "§" if name in CLUSTER_SETTINGS else "‡" if name in ACCESS_SETTINGS else ""
    bounds = "" if minimum is None else f"{_number(name, minimum)}–{_number(name, maximum)}"
    shown = _number(name, default) if isinstance(default, int) else default and f"`{default}`"
    return f"`{name}`{mark}", shown, bounds, _text(summary[0].upper() + summary[1:])


def _number(name, value):
    return describe_default(name, value) if value >= 1024 else str(value)


def metrics():
    rows = [("`kvnode_info{member,cluster_name,version}`", "", INFO_HELP)]
    for name, each in DEFINITIONS.items():
        label = each.label and f"{{{each.label}}}"
        rows.append((f"`kvnode_{name}{label}`", each.field and f"`{each.field}`", _text(each.help)))
    rows += [(f"`kvnode_{name}`", "", help_) for name, help_ in HISTOGRAMS.items()]
    rows += [(f"`kvnode_{name}{{{','.join(QUEUE_LABELS)}}}`", "", help_) for name, (help_, _) in QUEUE_METRICS.items()]
    return _table(("Metric", "INFO field", "Meaning"), *rows)
