"""The library does not depend on the command line, and moved modules keep their old names."""

import re
from importlib import import_module
from pathlib import Path

import pytest

import kvclient
from kvclient.moved_modules import MOVED


@pytest.mark.parametrize(("old", "new"), MOVED.items())
def test_an_old_name_imports_the_moved_module(old, new):
    module = import_module(old)
    package, _, name = old.rpartition(".")
    assert module is import_module(new) is getattr(import_module(package), name)
    assert module.__spec__.name == new


def test_an_unknown_module_is_not_found():
    with pytest.raises(ModuleNotFoundError):
        import_module("kvclient.missing")


def test_only_the_entry_point_imports_the_command_line():
    root = Path(kvclient.__file__).parent
    imports_cli = re.compile(r"(?m)^ *(?:from|import) (?:click|kvclient\.cli|kvclient import .*\bcli)\b")
    importers = {path.relative_to(root).parts[0] for path in root.rglob("*.py") if imports_cli.search(path.read_text())}
    assert importers == {"cli", "__main__.py"}
