"""Makes the fixtures for `kvnode` commands available."""

from tests.support.cli.fixtures import beside_data, data, good, keep_priority, own_acl_file  # noqa: F401
