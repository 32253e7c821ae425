"""Extracts the code blocks of the documentation."""

import re

from tests.support.cluster.harness import ROOT


def blocks(page, language):
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(encoding="utf-8"), re.DOTALL)


def with_ports_of(cluster, text):
    for port, id in enumerate(cluster.ids, 3000):
        text = text.replace(f"127.0.0.1:{port}", f"{cluster.host}:{cluster.client_ports[id]}")
        text = text.replace(f"port={port}", f"host={cluster.host!r}, port={cluster.client_ports[id]}")
    return text
