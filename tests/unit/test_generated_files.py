"""The files that are derived from the command table must follow it."""

from tests.generate import COMMAND_LINE, ROOT, generated_files


def test_generated_files_are_up_to_date():
    stale = [path for path, text in generated_files().items() if (ROOT / path).read_text(encoding="utf-8") != text]
    assert not stale, f"run `{COMMAND_LINE}`"
