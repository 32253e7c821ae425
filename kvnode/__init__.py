"""kvnode: a replicated key-value store with a write-ahead log.

The names in `__all__` are the public interface; see docs/guide/LOCAL_CLUSTER.md. All modules are internal.

PYTEST_DONT_REWRITE keeps pytest from warning if a program imports this package first.
"""

__all__ = ["LocalCluster", "LocalClusterError", "local_cluster"]

TYPE_CHECKING = False  # Importing it from `typing` would take longer than the rest of this file.
_IN_MYPYC = False  # setup.py sets it, so that the build does not analyze the tools and their dependencies.

if TYPE_CHECKING and not _IN_MYPYC:
    from kvnode.local.cluster import LocalCluster, LocalClusterError, local_cluster

    __version__: str

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import the public names on first use, because every node and every pytest run imports this package."""
        if name == "__version__":
            from kvnode.versions import RELEASE

            return RELEASE
        if name not in __all__:
            raise AttributeError(f"module 'kvnode' has no attribute {name!r}")
        from kvnode.local import cluster

        return getattr(cluster, name)

    def __dir__() -> list[str]:
        return [*globals(), *__all__, "__version__"]
