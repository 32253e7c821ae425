"""The public names of the Python client, with their signatures and docstrings."""

import inspect

import kvclient

HEAD = """\
# Python API
This page lists what the package `kvclient` exports. [kvclient](KVCLIENT.md#python-library) explains the arguments and \
errors. A class whose name starts with `Async` has the methods of its namesake, for asyncio."""


def render():
    names = sorted(kvclient.__all__, key=lambda name: (name != "KVClient", _is_error(getattr(kvclient, name)), name))
    return "\n\n".join([HEAD, *(_class(name) for name in names if not name.startswith("Async"))])


def _is_error(kind):
    return issubclass(kind, Exception)


def _class(name):
    kind = getattr(kvclient, name)
    parts = [f"## {name}\n{_doc(kind)}"]
    if _is_error(kind):
        parts.append(f"It is a kind of {' and of '.join(f'`{base.__name__}`' for base in kind.__bases__)}.")
    elif name not in ("ChangeFeed", "Subscription"):  # The client creates these.
        parts.append(f"`{name}{_signature(kind).partition(' -> ')[0]}`")
    methods = [] if _is_error(kind) else inspect.getmembers(kind, inspect.isfunction)
    for method_name, method in methods:
        if not method_name.startswith("_") and method.__module__.startswith("kvclient"):
            parts.append(f"### {method_name}\n`{method_name}{_signature(method)}`\n\n{_doc(method)}".rstrip())
    return "\n\n".join(parts)


def _doc(subject):
    return inspect.getdoc(subject) or ""


def _signature(subject):
    """Only the return type is shown, because the arguments' types have private names."""
    signature = inspect.signature(subject)
    parameters = [each.replace(annotation=each.empty) for each in signature.parameters.values() if each.name != "self"]
    result = signature.return_annotation
    return f"{inspect.Signature(parameters)}{f' -> {result}' if isinstance(result, str) else ''}"
