"""This release, and the cluster version that each feature needs. The log and the handshake call the latter the level.

Safety: a feature is used only when every member supports its version (node/cluster/cluster_version.py).
"""

from typing import Final

RELEASE: Final = "0.7.0"

CHECKPOINTS: Final = 1
CLOCK_READINGS: Final = 1
HASHES_AND_EXPIRY: Final = 1

COLLECTIONS: Final = 2
DATABASES: Final = 2
LOGGED_OUTCOMES: Final = 2
MESSAGES: Final = 2
ORIGINS: Final = 2
RENAME_EFFECT: Final = 2
SCRIPT_PERMISSIONS: Final = 2
SHARED_SCRIPTS: Final = 2
STATUS_REPORTS: Final = 2
TIME_CORRECTIONS: Final = 2
TRANSFER_REQUESTS: Final = 2

COMMITS_WANTED: Final = 3
GEO_AND_HYPERLOGLOG: Final = 3
FUNCTIONS: Final = 3
IDENTITIES: Final = 3
LONG_WORK_MESSAGES: Final = 3
MANY_PATTERNS: Final = 3
MEMBERSHIP: Final = 3
RANGE_REMOVALS: Final = 3
RECEIPTS: Final = 3
SETTINGS: Final = 3
STAMPS: Final = 3

DELAY_REPORTS: Final = 4
QUEUE_REPORTS: Final = 4
ABSENT_MEMBERS: Final = 4
CLUSTER_CONFIG: Final = 4
REPLACEMENTS: Final = 4
RELAYS: Final = 4
PLACEHOLDERS: Final = 4
SCRIPT_KILL: Final = 4
CLUSTER_USERS: Final = 4
OVERLAPPING_READS: Final = 4
PIPELINED_FETCHES: Final = 4
ARCHIVE_PROGRESS: Final = 4
FIELD_EXPIRY: Final = 4
LUA_SERVER: Final = 4
REDIS_7_4: Final = 4

ACL_NAMES: Final = 5
ARCHIVE_CLAIMS: Final = 5
ARCHIVE_STATE: Final = 5
EVICTION: Final = 5
GROUPED_SCANS: Final = 5
OLD_LOGINS: Final = 5
RECEIPT_CHECKSUMS: Final = 5
WORKER_COUNTS: Final = 5
WORKER_MARGIN: Final = 5

CACHE_POLICIES: Final = 6
DELETION_CAUSES: Final = 6
LEASES: Final = 6
OTHER_QUEUES: Final = 6
WORKER_USER: Final = 6

SUPPORTED: Final = 6
"""The highest cluster version that this release supports."""


def redis_version(cluster_version: int) -> str:
    """Return the Redis version reported to clients, which use it to select features."""
    return "7.4.7" if cluster_version >= REDIS_7_4 else "7.0.15"
