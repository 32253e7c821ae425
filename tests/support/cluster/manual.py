"""Extracts the code blocks of the documentation."""

import re

from tests.support.cluster.harness import ROOT


def blocks(page, language):
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(encoding="utf-8"), re.DOTALL)
