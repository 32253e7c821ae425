"""The `event` values of the server log.

Operators search for these texts and alert on them, so a released text never changes. Details belong in an event's
fields. Only the warnings about a slow fsync and an expiring certificate compose their own text.
node/monitoring/reports/sentences.py chooses the events that the timeline shows.
"""

from typing import Final

# Start and stop
REPLAYING_LOG: Final = "reading the log: this node takes part when it has read all"
LOG_REPLAYED: Final = "log read"
REOPENING_LOG: Final = "opening the log anew"
SERVING: Final = "serving"
LISTENING_FOR_HTTP: Final = "listening for HTTP"
LISTENING_FOR_SENTINEL: Final = "listening for Sentinel clients"
LISTENING_ON_LOOPBACK: Final = (
    "this node listens on a loopback address, where other machines do not reach it: see --listen"
)
FILE_LIMIT_LOW: Final = "fewer clients than configured: this process may not open so many files"
NO_FAST_CHECKSUMS: Final = (
    "google-crc32c is here without its C part, and so a thousand times slower: a write of some MiB takes seconds, and "
    "may fail; use a Python with glibc (python:3-slim, not -alpine), or install libcrc32c with its headers, and then "
    "run: pip install --force-reinstall --no-binary google-crc32c google-crc32c"
)
NO_FAST_LUA_STRINGS: Final = "scripts that read many similar strings are slow with this lupa; install its 64-bit wheel"
CLUSTER_NAME_UNCLEANED: Final = "the cluster's name keeps the quotes or blanks that it was made with"
STOPPING: Final = "stopping"
STOPPING_WITH_STALLED_DISK: Final = "the disk does not finish what it has begun: stopping without it"
STOPPED: Final = "stopped"
FATAL_ERROR: Final = "this node has stopped itself"
FATAL_BUG: Final = "this node has stopped itself: a defect in kvnode"
ABANDONED_TASK_FAILED: Final = "an error that nobody waits for any more"

# Elections and voters
LEADERSHIP_WON: Final = "leadership won"
LEADERSHIP_LOST: Final = "leadership lost"
FOLLOWING: Final = "following"
NO_LEADER: Final = "waiting: there is no leader"
QUORUM_LOST: Final = "no majority of members was heard"
STEPPING_DOWN: Final = "stepping down"
TRANSFERRING_LEADERSHIP: Final = "handing over leadership"
TRANSFER_FAILED: Final = "handing over failed"
NOT_YET_VOTER: Final = "no right to vote yet: waiting for all members, or to be brought up to date by a leader"
DEMOTED: Final = "set aside: no vote until a leader has brought this node up to date"
BECAME_VOTER: Final = "may vote from now on"
GONE_MEMBERS_IGNORED: Final = "gone_members has no effect: this node is not newly restored"
RESTORE_ADVISED: Final = (
    "if the directories of all members are copies like this, `kvnode restore` makes a cluster of them"
)

# Peers
MEMBERS_CHANGED: Final = "members changed"
REMOVED: Final = "this node was removed from the cluster"
JOIN_MISSING: Final = "set join, because with an empty data directory this node would found a second cluster"
MEMBER_REACHED: Final = "member reached"
MEMBER_LOST: Final = "member can not be reached"
MEMBER_INCOMPATIBLE: Final = "incompatible member"
REFUSED_BY_MEMBER: Final = "refused by member"
LINK_DROPPED: Final = "link dropped"
TOO_MANY_HANDSHAKES: Final = "connections to the members' port closed: too many that do not say who they are"
ADDRESS_CHANGED: Final = "member address changed"
ADDRESS_OUTDATED: Final = "the cluster setting lists a replaced machine; using the new address"
ADDRESS_NOT_SAVED: Final = "cannot save a member's new address"
VERSION_RAISED: Final = "cluster version raised"
VERSION_MAX_IGNORED: Final = "cluster_version_max has no effect: the cluster version is already higher"
SETTING_CHANGED: Final = "cluster setting changed"
SETTING_IGNORED: Final = "a setting is ignored on this node"
FLAG_IGNORED: Final = "a flag differs from the cluster's setting, which stays in effect"
CLUSTER_PROTOCOL_OFF: Final = "a client asked for the Redis Cluster topology"
TIME_CORRECTED: Final = "cluster time corrected"
CLOCK_SKEWED: Final = "wall clock differs from cluster time"
LOG_TIME_AHEAD: Final = (
    "the times in the log are ahead of this machine's clock: it is wrong, or that of a member that led was. They "
    "never go back, so new entries have such times too, and keys go by them"
)

# Replication
CAUGHT_UP: Final = "caught up"
CATCH_UP_SENT: Final = "catch-up sent"
RECORDS_UNREADABLE: Final = "records could not be read for a member"
CONFLICT_TRUNCATED: Final = "conflicting suffix cut"
RECORDS_DISCARDED: Final = "records cut, kept in discarded/"
FORWARDS_SETTLED: Final = "forwarded requests settled from the log"
FORWARDS_NOT_SETTLED: Final = "forwarded requests cannot be settled"

# Checkpoints
CHECKPOINT_MADE: Final = "checkpoint made"
CHECKPOINT_FAILED: Final = "no checkpoint was made"
CHECKPOINT_OVERDUE: Final = "checkpoint overdue"
FETCHING_CHECKPOINT: Final = "fetching a checkpoint"
"""The server log appends a reason to this text."""
CHECKPOINT_FETCHED: Final = "checkpoint fetched"
FETCHED_CHECKPOINT_CORRUPT: Final = "a checkpoint that came is damaged: fetching it again"
CHECKPOINT_REBUILT: Final = "a checkpoint was damaged: it is made anew"
OLD_CHECKPOINT_CORRUPT: Final = "an older checkpoint is damaged and cannot be rebuilt: deleting it"
CHECKPOINTS_DIFFER: Final = "checkpoints differ: one of these members holds another state"
RETAINED_LOG_UNREADABLE: Final = "older history can not be read: the log begins after it"

# Disk space
DISK_FULL: Final = (
    "the disk is full: this node votes and reads go on, but it logs nothing more. Writes go on if a member with room "
    "can lead, else they are refused. Free some space: the rest follows by itself"
)
DISK_HAS_SPACE: Final = "the disk has room again: all that waited is written, and this node takes part in writes"
CANNOT_COMPACT: Final = "disk space is low, but the log cannot be compacted"
WRITES_REFUSED: Final = "writes are refused"
WRITES_RESUMED: Final = "writes are taken again"

# Corruption that is found at startup
REPAIRED_LOCALLY: Final = "mended while the log was opened"
DIRECTORY_CORRUPT: Final = "damage in the data directory"
LOG_CORRUPT: Final = "damage in the log"
REPAIR_STARTED: Final = "set aside until the log is healed: asking the other members for the missing records"
REPAIR_RESTARTED: Final = "what was fetched does not fit: beginning again"
REPAIR_LACKS_RECORDS: Final = "no member that answers has the missing records"
REPAIR_DISK_FULL: Final = "the disk is full: healing goes on when there is room"
REPAIR_DISK_HAS_SPACE: Final = "the disk has room again"
CORRUPT_TAIL_TRUNCATED: Final = "records cut off: they are no committed history"
LOG_REPAIRED: Final = "healed: the log is whole again"

# Corruption and divergence that are found while the node serves
SCRUB_FINISHED: Final = "log read again"
SCRUB_FAILED: Final = "the log can not be read again now"
CORRUPTION_REPORTED: Final = "a member reports damaged records: reading them again"
RECORDS_CORRUPT: Final = "damage in the log: it is healed while this node serves"
RECORDS_UNAVAILABLE: Final = "damage in the log that no member can heal now"
RECORDS_NOT_REPAIRED: Final = "damage in the log that can not be healed now"
RECORDS_REPAIRED: Final = "healed: the records can be read again"
LEADER_LACKS_COMMITTED: Final = "the leader lacks entries that are committed here"
LOGS_DIVERGE: Final = "histories differ"
RESYNCING: Final = "set aside: this log is not the cluster's"

# Clients
CLIENT_DROPPED: Final = "client dropped"
CLIENT_EVICTED: Final = "client cut off: clients hold too much memory, and this one is among the largest"
CLIENT_NOT_READING: Final = "client cut off: it does not read its replies"
CONNECTION_CLOSED: Final = "connection closed"
SUBSCRIBERS_DISCONNECTED: Final = "subscribers disconnected"
TRACKERS_DISCONNECTED: Final = "tracking clients disconnected"
MONITORS_DISCONNECTED: Final = "monitors disconnected"
LIMIT_EXCEEDED: Final = "a command exceeded a limit"
POP_UNPROTECTED: Final = "a pop names a job queue and an exempt key, so its jobs are not redelivered"
SCRIPT_KILLED: Final = "script killed"
SCRIPT_MESSAGE: Final = "script message"
SCRIPT_MESSAGES_DROPPED: Final = "script messages dropped"
POPS_RETURNED: Final = "popped elements returned"
POPS_NOT_RETURNED: Final = "popped elements cannot return"
HTTP_REQUEST_FAILED: Final = "HTTP request failed"
HTTP_CONNECTION_FAILED: Final = "HTTP connection closed after an internal error"

# Security
AUTHENTICATION_FAILED: Final = "authentication failed"
UNPROTECTED_PORT: Final = "unprotected port"
PROTECTED_MODE: Final = "clients on other hosts are refused"
USER_UNREADABLE: Final = "cannot read a cluster user, who therefore cannot log in at this node"
USERS_RELOADED: Final = "users reloaded"
TLS_RELOADED: Final = "TLS reloaded"
RELOAD_FAILED: Final = "reload failed; the previous state stays in effect"
RESTART_NEEDED: Final = "some changed settings take effect only after a restart"
TLS_DIAL_FAILED: Final = "cannot connect to a member with TLS"
PEER_REFUSED: Final = "peer connection refused"
CLIENT_REFUSED: Final = "client connection refused"
