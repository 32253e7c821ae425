"""The copy of the source in which one worker tries its mutants."""

from __future__ import annotations

import json
import select
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.mutants.patch import Patch
from tests.mutants.tree import Children, Finished, copied_tree


class Workspace:
    """A copy of the source with a fork server. It is unmodified outside `patched`, and serves one thread at a time."""

    def __init__(self, children: Children) -> None:
        self._children = children
        self._cleanup = ExitStack()
        self._root = self._cleanup.enter_context(copied_tree())
        self._server: subprocess.Popen[str] | None = None

    @contextmanager
    def patched(self, patch: Patch) -> Iterator[None]:
        """Apply the patch, and restore its files afterward. Raises PatchError."""
        changed = patch.changed(self._root)
        originals = {path: (self._root / path).read_text() for path in changed}
        try:
            self._write(changed)
            yield
        finally:
            self._write(originals)

    def _write(self, texts: dict[str, str]) -> None:
        for path, text in texts.items():
            file = self._root / path
            file.write_text(text)
            # Python would accept the bytecode of another text with the same size that was written in the same second.
            for bytecode in file.parent.glob(f"__pycache__/{file.stem}.*.pyc"):
                bytecode.unlink()

    def run(self, module: str, arguments: list[str], seconds_max: float) -> Finished:
        """Run a module in the copy, as `python -m` does. Raises Interrupted."""
        if self._server is None:
            self._server = self._children.start(["-m", "tests.mutants.fork_server"], self._root, stdin=subprocess.PIPE)
        server, code = self._server, None
        with tempfile.NamedTemporaryFile(prefix="kvnode-") as output:
            try:
                self._children.check_not_stopped()
                print(json.dumps([output.name, module, *arguments]), file=server.stdin, flush=True)
                if select.select([server.stdout], [], [], seconds_max)[0]:
                    code = int(server.stdout.readline() or server.wait())
            finally:
                if code is None or server.poll() is not None:
                    self._stop_server()
            self._children.check_not_stopped()
            return Finished(code, Path(output.name).read_text(errors="replace"))

    def _stop_server(self) -> None:
        if self._server is not None:
            with self._server:
                self._children.end(self._server)
            self._server = None

    def close(self) -> None:
        with self._cleanup:
            self._stop_server()
