"""Fills in a library's template.

`$name` stands for a value, which is written as a literal of the template's language. A line that starts with
`[condition]` is kept only if the condition holds, and a line `<name>` stands for another template.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable
from importlib.resources import files
from string import Template

from kvnode.admin.client_config.profile import Profile


def render(library: str, profile: Profile, db: int) -> str:
    conditions = {
        "user": profile.user is not None,
        "anonymous": profile.user is None,
        "tls": profile.uses_tls,
        "certificate": profile.needs_certificate,
        "secured": profile.uses_tls or profile.user is not None,
    }

    def expand(name: str) -> str:
        text = (files(__package__) / "templates" / f"{name}.txt").read_text()
        text = re.sub(r"(?m)^\[(\w+)\](.*\n)", lambda line: line[2] if conditions[line[1]] else "", text)
        return re.sub(r"(?m)^<(\w+)>\n", lambda line: expand(line[1]), text)

    literals: dict[str, Callable[[str | None], str]] = {"bullmq": json.dumps, "sidekiq": _ruby}
    literal = literals.get(library, _python)
    node = "({}, {})" if literal is _python else "{{ host: {}, port: {} }}"
    return Template(expand(library).replace("{\n}", "{}")).substitute(
        nodes=", ".join(node.format(literal(host), port) for host, port in profile.nodes),
        service_name=literal(profile.service_name),
        url=literal(f"redis://{profile.service_name}/{db}"),
        user=literal(profile.user),
        ca_file=literal(profile.ca_file),
        timeout_s=profile.timeout_s,
        sentinel_timeout_s=profile.sentinel_timeout_s,
        db=db,
    )


def _python(text: str | None) -> str:
    return json.dumps(text) if text and text.isascii() else ascii(text)


def _ruby(text: str | None) -> str:
    if text is None:
        return "nil"
    return '"' + re.sub(rb'[^ -~]|["#\\]', lambda byte: b"\\x%02x" % ord(byte[0]), os.fsencode(text)).decode() + '"'
