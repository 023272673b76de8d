"""The pytest plugin, which provides the fixture ``rowlock``."""

import pytest

from rowlock import Explorer
from rowlock._explorer import file_stem


@pytest.fixture
def rowlock(request: pytest.FixtureRequest) -> Explorer:
    """An empty `rowlock.Explorer`, which checks every interleaving of the given processes."""
    explorer = Explorer(request.node.name)
    if cache := getattr(request.config, "cache", None):
        explorer.html(cache.mkdir("rowlock") / f"{file_stem(request.node.nodeid)}.html")
    if request.config.pluginmanager.hasplugin("django"):
        # pytest-django forbids database access to protect real databases, which a child never uses.
        explorer.after_fork(request.getfixturevalue("django_db_blocker").unblock)
    return explorer
