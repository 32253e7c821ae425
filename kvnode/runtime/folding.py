"""The checkpoint process's entry point in release 0.2.0.

A running 0.2.0 node starts this module by name after its package has been upgraded. Its cluster version is at most 1,
so the checkpoint has the same bytes that 0.2.0 would write.
"""

import os
import sys
from pathlib import Path

from kvnode.runtime.checkpoint_process import build_checkpoint

if __name__ == "__main__":
    print(build_checkpoint(0, Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])), flush=True)
    os._exit(0)
