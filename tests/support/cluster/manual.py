"""Extracts the code blocks of the documentation."""

import re

from tests.support.cluster.harness import ROOT

PAGES = sorted([*ROOT.glob("docs/guide/*.md"), *ROOT.glob("docs/reference/*.md")])


def _blocks_in(text, language):
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def blocks(page, language):
    return _blocks_in((ROOT / page).read_text(encoding="utf-8"), language)


def sections(heading, pages=PAGES):
    """Yield the text of each section with this heading, including its subsections."""
    for page in pages:
        text = page.read_text(encoding="utf-8")
        for found in re.finditer(rf"(?m)^(##+) {re.escape(heading)}\n", text):
            yield re.split(rf"(?m)^#{{2,{len(found[1])}}} ", text[found.end() :])[0]


def section_blocks(heading, language, pages=PAGES):
    """Return the blocks of the only section with this heading that has any, on whichever page it is."""
    found = [each for text in sections(heading, pages) if (each := _blocks_in(text, language))]
    assert len(found) == 1, f"{len(found)} sections named {heading!r} have blocks of {language}"
    return found[0]


def with_ports_of(cluster, text):
    for port, id in enumerate(cluster.ids, 3000):
        text = text.replace(f"127.0.0.1:{port}", f"{cluster.host}:{cluster.client_ports[id]}")
        text = text.replace(f"port={port}", f"host={cluster.host!r}, port={cluster.client_ports[id]}")
    return text
