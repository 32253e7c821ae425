"""Lets a starting node wait for its clock, which may be before the certificate's start until NTP has set it."""

from __future__ import annotations

import sys
import time
from contextlib import suppress
from itertools import count
from typing import Final

from kvnode.config.config import Config
from kvnode.runtime.journal import with_priority
from kvnode.runtime.tls.contexts import Tls, format_time, load_tls
from kvnode.runtime.tls.files import NotYetValidError

POLL_S: Final = 1.0
POLLS_PER_MESSAGE: Final = 60


def load_tls_when_valid(config: Config) -> Tls | None:
    """Repeat `load_tls` until the clock or the files have been corrected. Raises TlsError for any other problem."""
    polls = count()
    while True:
        try:
            return load_tls(config)
        except NotYetValidError as error:
            if next(polls) % POLLS_PER_MESSAGE == 0:
                text = f"kvnode: waiting to start: {error}, which shows {format_time(time.time())}"
                with suppress(OSError):
                    print(with_priority("error", text), file=sys.stderr)
        time.sleep(POLL_S)
