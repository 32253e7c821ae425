"""Formats the tables and figures of the benchmark page as Markdown."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

MIB = 2**20


def table(head: Sequence[str], rows: Sequence[Sequence[str]], text_columns: int = 1) -> Iterator[str]:
    """Yield a Markdown table, or nothing if there are no rows. Columns after the text columns are right-aligned."""
    if rows:
        rule = ["---" if column < text_columns else "--:" for column in range(len(head))]
        yield from (f"| {' | '.join(row)} |" for row in (head, rule, *rows))


def cell_text(value: float | None, spec: str) -> str:
    return "" if value is None else format(value, spec)


def quotient(numerator: str, denominator: str) -> str:
    """Divide two cells as they are printed, so that a reader gets the same result. Units after a space are ignored."""
    if not (numerator and denominator):
        return ""
    above, below = (float(cell.split()[0].replace(",", "")) for cell in (numerator, denominator))
    return f"{above / below:.2f}" if below else ""


def mebibytes(value: float | None) -> str:
    """Format bytes as MiB with three significant digits, but never with an exponent."""
    return "" if value is None else format(value / MIB, ".3g" if value < 100 * MIB else ",.0f")


def span(values: Sequence[float], spec: str) -> str:
    """Format the range of the values, or a single value if both ends look the same."""
    ends = [min(values), max(values)] if values else []
    return "–".join(dict.fromkeys(format(value, spec) for value in ends))
