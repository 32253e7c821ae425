"""The requests of the chart's job to the API server. templates/update.yaml has the Role that allows them."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from typing import Any, Final

Request = Callable[..., Any]
"""`request` of deploy/helm/update.py. It raises FileNotFoundError for the status 404, and HTTPException or OSError."""

_CORE: Final = "/api/v1/namespaces/{}"


class Api:
    """The objects of the release whose StatefulSet is `name`."""

    def __init__(self, request: Request, name: str) -> None:
        self._request, self._name = request, name
        self._versions: dict[str, str] = {}

    def read_secret(self, name: str) -> dict[str, bytes] | None:
        try:
            secret = self._request("GET", f"{_CORE}/secrets/{name}")
        except FileNotFoundError:
            return None
        self._versions[name] = secret["metadata"]["resourceVersion"]
        return {key: b64decode(value) for key, value in secret.get("data", {}).items()}

    def write_secret(self, name: str, data: Mapping[str, bytes]) -> None:
        """Replace a Secret that was read, or else create it.

        Safety: The API server refuses this if somebody else has written the Secret since."""
        version = self._versions.get(name, "")
        secret = {
            "metadata": {"name": name, "resourceVersion": version, "labels": {"app.kubernetes.io/name": self._name}},
            "data": {key: b64encode(value).decode() for key, value in data.items()},
        }
        method, path = ("PUT", f"{_CORE}/secrets/{name}") if version else ("POST", f"{_CORE}/secrets")
        self._versions[name] = self._request(method, path, secret)["metadata"]["resourceVersion"]

    def scale(self, replicas: int) -> None:
        path = f"/apis/apps/v1/namespaces/{{}}/statefulsets/{self._name}/scale"
        self._request("PUT", path, {"metadata": {"name": self._name}, "spec": {"replicas": replicas}})

    def pods(self) -> dict[str, Any]:
        """Return the members' pods by UID, because the StatefulSet recreates them under the same names."""
        found = self._request("GET", f"{_CORE}/pods?labelSelector=app.kubernetes.io/name={self._name}")
        return {pod["metadata"]["uid"]: pod for pod in found["items"]}

    def delete_pod(self, pod: Any) -> None:
        self._request("DELETE", f"{_CORE}/pods/{pod['metadata']['name']}")

    def current_job(self) -> str:
        """Return the name of the job that belongs to the manifests that were applied last."""
        account = self._request("GET", f"{_CORE}/serviceaccounts/{self._name}-update")
        return str(account["metadata"]["annotations"]["kvnode/job"])
