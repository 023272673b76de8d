"""The HTTP client of the traffic scripts."""

import json
import os
import sys
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit


class Client:
    """Sends JSON to the application at ``BASE_URL``, always with the same headers."""

    def __init__(self, headers: dict[str, str]) -> None:
        self._address = urlsplit(os.environ["BASE_URL"]).netloc
        self._headers = {"Content-Type": "application/json", **headers}

    def send(self, method: str, path: str, status: int, body: object = None) -> Any:
        """Returns the decoded response. Exits with a message unless it has this status."""
        connection = HTTPConnection(self._address)
        connection.request(method, path, None if body is None else json.dumps(body), self._headers)
        response = connection.getresponse()
        text = response.read().decode()
        connection.close()
        if response.status != status:
            sys.exit(f"{method} {path}: status {response.status} instead of {status}: {text[:500]}")
        is_json = "json" in response.getheader("Content-Type", "")
        return json.loads(text) if is_json and text else text
