"""Computes the least CPU time in which the races of a scan could run."""

import re
import statistics
from typing import Any

Object = dict[str, Any]

# A parameter of a route in Django, Flask or Starlette.
PARAMETER = re.compile(r"\(\?P<\w+>[^)]*\)|<[^>]*>|\{[^}]*\}")


def limit_seconds(
    races: list[Object], on_server: list[Object], on_sqlite: list[Object]
) -> float | None:
    """Returns the time of two warm requests for each serial and concurrent order of each race.

    `races` are objects of the scan's report, and the others those of the plugin `request_times`.
    Returns None if a route matches no request.
    """
    total = 0.0
    for race in races:
        routes = race["routes"]
        times = [
            warm_seconds(route, race["test"], on_server, on_sqlite)
            for route in (routes[0], routes[-1])
        ]
        if None in times:
            return None
        total += count_orders(race) * sum(times)
    return total


def count_orders(race: Object) -> int:
    """Returns the number of serial and concurrent orders that a race has tried."""
    # The two serial orders of a request and its copy are the same.
    return len(race["routes"]) + race["runs"]


def warm_seconds(
    route: str, tests: str, on_server: list[Object], on_sqlite: list[Object]
) -> float | None:
    """Returns the median time of the requests to a route with a status that it has in `tests`.

    It is that on SQLite if the tests get no such response on the server.
    """
    own = requests_to(route, on_sqlite)
    statuses = {each["status"] for each in own if each["test"] in tests.split(" and ")}
    for alike in (requests_to(route, on_server), own):
        if times := [
            each["seconds"] for each in alike if each["status"] in statuses or not statuses
        ]:
            return statistics.median(times)
    return None


def requests_to(route: str, requests: list[Object]) -> list[Object]:
    method, _, path = route.partition(" ")
    pattern = re.compile(".*".join(map(re.escape, PARAMETER.split(path))))
    alike = [each for each in requests if each["method"] == method and pattern.search(each["path"])]
    return [each for each in alike if pattern.fullmatch(each["path"])] or alike
