"""Describes the public interface as {kind: {name: {property: value}}}.

As a script, it prints the part that needs no running node. PYTHONPATH then selects the release, so this file must work
with every release, and imports nothing from the tests.
"""

import dataclasses
import inspect
import json
import re
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import click

import kvclient
import kvclient.cli
import kvnode.cli

ROOT = Path(kvclient.__file__).parents[1]
PROTOCOLS = {"__enter__", "__exit__", "__aenter__", "__aexit__", "__iter__", "__aiter__", "__len__"}
PROTOCOLS |= {"__next__", "__anext__"}
VARYING_FIELD = re.compile(r"^(member_(?=[A-Z])|cmdstat_|latency_percentiles_usec_).*")
"""The INFO fields whose names depend on the election or on the workload."""
PLAIN = str | bytes | int | float | tuple | None


def first_module(*names):
    """Return the first of these modules that this release has, or None."""
    for name in names:
        with suppress(ModuleNotFoundError):
            module = import_module(name)
            if Path(module.__file__).is_relative_to(ROOT):
                return module
    return None


def modules():
    paths = (path.relative_to(ROOT).with_suffix("") for path in ROOT.glob("kvclient/**/*.py"))
    names = [".".join(path.parts).removesuffix(".__init__") for path in paths]
    moved = first_module("kvclient.moved_modules")
    return {name: {} for name in (*names, *(moved.MOVED if moved else ()))}


def describe_function(function, *, is_method=False):
    parameters = list(inspect.signature(function).parameters.values())[is_method:]
    named = [each for each in parameters if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
    has_varargs = any(each.kind == each.VAR_POSITIONAL for each in parameters)
    return {
        "async": inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function),
        "positional": [each.name for each in named if each.kind != each.KEYWORD_ONLY] + ["*"] * has_varargs,
        "keywords": [each.name for each in named if each.kind != each.POSITIONAL_ONLY],
        "required": [each.name for each in named if each.default is each.empty],
        "defaults": [f"{each.name}={each.default!r}" for each in named if isinstance(each.default, PLAIN)],
    }


def describe_class(name, class_):
    yield name, {"bases": [base.__name__ for base in class_.__mro__[1:] if issubclass(base, BaseException | tuple)]}
    own = {key for base in class_.__mro__ if base.__module__.startswith("kv") for key in vars(base)}
    if issubclass(class_, Exception) or name.endswith("Client"):
        own |= vars(class_("localhost:1")).keys()  # Neither kind of constructor connects.
    for key in own:
        if key in PROTOCOLS:  # Only Python calls these, so the names of their parameters do not matter.
            yield f"{name}.{key}", {}
        elif key == "__init__" or not key.startswith("_"):
            member = getattr(class_, key, None)
            yield f"{name}.{key}", describe_function(member, is_method=True) if inspect.isfunction(member) else {}


def library():
    found = {}
    for package in (kvclient, kvnode):
        for name in getattr(package, "__all__", ()):
            if inspect.isclass(export := getattr(package, name)):
                found.update(describe_class(name, export))
            else:
                found[name] = describe_function(export) if inspect.isfunction(export) else {}
    found.pop("LocalCluster.__init__", None)  # Its docstring says that only `local_cluster` may call it.
    for module in filter(None, map(first_module, ("kvclient.requests", "kvclient.collection_requests"))):
        for name, function in inspect.getmembers(module, inspect.isfunction):
            if not name.startswith("_") and str(function.__annotations__.get("return")).startswith("Request["):
                found[f"{module.__name__}.{name}"] = describe_function(function)
    if hasattr(kvclient.KVClient, "pipeline"):
        pipeline = kvclient.KVClient("localhost:1").pipeline()
        methods = [name for name in dir(kvclient.KVClient) if not name.startswith("_") and hasattr(pipeline, name)]
        found["Pipeline"] = {"methods": methods}
        for client in (kvclient.KVClient, kvclient.AsyncKVClient):
            name = f"{client.__name__}.pipeline()"
            found.update(describe_class(name, type(client("localhost:1").pipeline())))
            found.pop(f"{name}.__init__", None)
    return found


def describe_parameter(parameter):
    about = {"choices": list(parameter.type.choices)} if isinstance(parameter.type, click.Choice) else {}
    about |= {bound: value for bound in ("min", "max") if (value := getattr(parameter.type, bound, None)) is not None}
    if parameter.multiple or parameter.nargs == -1:
        about["repeatable"] = True
    if type(parameter.default) in (str, int, float):
        about["default"] = parameter.default
    return about


def commands():
    """Yield each command's full name and its parameters, which are keyed by a flag or by "argument N"."""
    left = [("kvnode", kvnode.cli.main, None), ("kvclient", kvclient.cli.main, None)]
    for path, command, parent in left:
        # click caches a command's help option, whose names come from the parent's context.
        context = click.Context(command, parent, **command.context_settings)
        parameters = command.get_params(context)
        arguments = (each for each in parameters if isinstance(each, click.Argument))
        options = (each for each in parameters if isinstance(each, click.Option))
        named = {f"argument {number}": each for number, each in enumerate(arguments, 1)}
        yield path, named | {flag: each for each in options for flag in (*each.opts, *each.secondary_opts)}
        if isinstance(command, click.Group):
            names = command.list_commands(context)
            left += [(f"{path} {name}", command.get_command(context, name), context) for name in names]


def describe_command(parameters):
    """`min` and `max` bound the number of arguments. A required option is listed with its aliases, as in "-a|-b"."""
    options = {flag: each for flag, each in parameters.items() if isinstance(each, click.Option)}
    arguments = [each for each in parameters.values() if isinstance(each, click.Argument)]
    return {
        "options": [flag if each.is_flag else f"{flag} VALUE" for flag, each in options.items()],
        "required": sorted({"|".join(each.opts) for each in options.values() if each.required}),
        "min": sum(each.required for each in arguments),
        "max": None if any(each.nargs == -1 for each in arguments) else len(arguments),
    }


def command_parameters():
    return {f"{path} {name}": each for path, parameters in commands() for name, each in parameters.items()}


def settings():
    config = first_module("kvnode.config.config", "kvnode.config")
    found = {}
    for field in dataclasses.fields(config.Config):
        if about := field.metadata:
            found[field.name] = {"min": about["minimum"], "max": about["maximum"]}
    for name in getattr(config, "CHANGEABLE", ()):
        found[name]["changeable"] = True
    return found


def literals(files, pattern):
    """Return the string literals in the source that match `pattern`."""
    texts = (path.read_text(encoding="utf-8") for path in ROOT.glob(files))
    return {name: {} for text in texts for name in re.findall(f'"({pattern})"', text)}


def metrics():
    if (table := first_module("kvnode.runtime.http.metrics_table")) is None:
        return {}
    found = {name: {"label": definition.label} for name, definition in table.DEFINITIONS.items()}
    found["state"]["values"] = list(table.STATES.values())
    return found | {name: {} for name in table.HISTOGRAMS}


def fixtures():
    plugin = first_module("kvnode.local.pytest_plugin")
    return {name: {} for name in dir(plugin) if name.startswith("kvnode_")}


def exit_codes():
    texts = (path.read_text(encoding="utf-8") for path in ROOT.glob("kvnode/runtime/*.py"))
    found = (pair for text in texts for pair in re.findall(r"(?m)^(EXIT_\w+)(?:: Final)? = (\d+)$", text))
    return {name: {"code": int(code)} for name, code in found}


def log_events():
    """Releases before 0.4.0 have their texts at the calls."""
    if module := first_module("kvnode.log_events"):
        return {text: {} for name, text in vars(module).items() if name.isupper()}
    texts = (path.read_text(encoding="utf-8") for path in ROOT.glob("kvnode/**/*.py"))
    call = r'(?:\.(?:info|warning|error)\(|\(\s*"(?:info|warning|error)",)\s*"([^"]+ [^"]+)"[,)]'
    return {event: {} for text in texts for event in re.findall(call, text)}


def describe_source():
    return {
        "module": modules(),
        "library": library(),
        "command": {path: describe_command(parameters) for path, parameters in commands()},
        "parameter": {name: describe_parameter(each) for name, each in command_parameters().items()},
        "setting": settings(),
        "variable": literals("kv*/**/*.py", r"KV(?:NODE|CLIENT)_(?!TEST_)[A-Z_]+|NO_COLOR|XDG_\w+"),
        "fixture": fixtures(),
        "exit code": exit_codes(),
        "server log event": log_events(),
        "metric": metrics(),
        "route": literals("kvnode/runtime/http/routes.py", r'/[a-z]+(?=":)'),
    }


def describe_server_commands(rows):
    for name, arity, *rest in rows:
        yield name.decode().upper().replace("|", " "), {"min": abs(arity), "max": arity if arity > 0 else None}
        yield from describe_server_commands(rest[7])


def describe_nodes(ask_leader, ask_follower):
    """Describe a healthy cluster. Each argument sends a command line to one node and returns its RESP2 reply."""
    ask_leader("SET key value")
    ask_follower("GET key")
    info = {}
    for role, ask in (("leader", ask_leader), ("follower", ask_follower)):
        for section in ask("INFO all").decode().split("# ")[1:]:
            title, *lines = section.strip().splitlines()
            for field, _, value in (line.partition(":") for line in lines):
                name = VARYING_FIELD.sub(r"\1*", field)
                about = info.setdefault(f"{title.lower()} {name}", {"roles": []})
                about["roles"] = sorted({*about["roles"], role})
                if parts := re.findall(r"(?:^|,)([a-z_]+)=", value):
                    about["parts"] = sorted({*about.get("parts", ()), *parts})
    return {
        "server command": dict(describe_server_commands(ask_leader("COMMAND"))),
        "CONFIG parameter": {name.decode(): {} for name in ask_leader("CONFIG GET *")[::2]},
        "INFO field": {name: about for name, about in info.items() if not name.startswith("errorstats")},
    }


if __name__ == "__main__":
    print(json.dumps(describe_source()))
