"""Keeps the module names of earlier releases importable. An old name yields the same module object as the new one."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

MOVED = {
    "kvclient.aio": "kvclient.client",
    "kvclient.command_table": "kvclient.cli.command_table",
    "kvclient.completion": "kvclient.cli.prompt",
    "kvclient.conversation": "kvclient.cli.conversation",
    "kvclient.listening": "kvclient.cli.listening",
    "kvclient.migration.display": "kvclient.cli.import_export_display",
    "kvclient.migration.run": "kvclient.cli.import_export",
    "kvclient.options": "kvclient.cli.options",
    "kvclient.output": "kvclient.cli.output",
    "kvclient.prompt": "kvclient.cli.prompt",
    "kvclient.render": "kvclient.cli.render",
    "kvclient.script": "kvclient.cli.piped_input",
    "kvclient.security_options": "kvclient.cli.security_options",
    "kvclient.shell": "kvclient.cli.shell",
    "kvclient.status": "kvclient.cli.status",
    "kvclient.streams": "kvclient.cli.streams",
    "kvclient.typed": "kvclient.replies",
    "kvclient.words": "kvclient.cli.words",
}


class _Redirect:
    """A finder and loader for the names in MOVED. It has no base class, because importlib.abc is slow to import."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in MOVED else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(MOVED[module.__name__])


sys.meta_path.append(_Redirect())
