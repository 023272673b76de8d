"""Sends the requests of the tests to a server."""

import contextlib
import os
import urllib.error
import urllib.request
from pathlib import Path

assert urllib.request.urlopen(os.environ["BASE_URL"] + "/inbox").read() == b""
Path("inbox").write_text("mail")
assert urllib.request.urlopen(os.environ["BASE_URL"] + "/inbox").read() == b"mail"
Path("inbox").unlink()

for route in os.environ["ROUTES"].split():
    with contextlib.suppress(urllib.error.HTTPError):
        urllib.request.urlopen(os.environ["BASE_URL"] + route, data=b"")
Path("results").write_text("The tests write their own files.")
