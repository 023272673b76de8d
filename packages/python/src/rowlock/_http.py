"""The requests that `Explorer.server` sends."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Request:
    """An HTTP request, such as ``Request("POST", "/orders", '{"product": 1}')``.

    ``Content-Type`` defaults to JSON if the body starts with ``{`` or ``[``, and to a form
    otherwise. ``Host`` defaults to ``localhost``.
    """

    method: str
    path: str
    body: str = field(default="", repr=False)
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)

    def _table(self) -> dict[str, object]:
        return dict(method=self.method, path=self.path, body=self.body, headers=self.headers)
