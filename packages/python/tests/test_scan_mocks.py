"""Tests of the scan's hooks in ``unittest.mock``."""

import subprocess
import sys

# The hooks cannot be removed, so they are installed in another process.
FORKS = """
import os
from unittest import mock
from rowlock._scan import mocks

mocks.install()
response, others = mock.MagicMock(), []
for _ in range(2):
    if os.fork() == 0:
        print(response.status, response.text, sep="\\n", flush=True)
        os._exit(0)
    os.wait()
    others += [mock.MagicMock() for _ in range(50)]
print(others[0].status)
"""


def test_a_child_mock_has_the_same_text_in_forks_whose_memory_differs() -> None:
    texts = subprocess.check_output([sys.executable, "-c", FORKS], text=True).splitlines()
    assert texts[:2] == texts[2:4]
    # Different mocks still have different texts.
    assert len(set(texts)) == 3
