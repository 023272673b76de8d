"""A fork stops sharing files and memory with its parent, and shares them within its run."""

import mmap
import os
import sys

import pytest

from rowlock import _inherited

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it needs /proc")


def in_fork(directory, function):
    """Returns the result of a function in a fork, which is at most 255."""
    if (pid := os.fork()) == 0:
        try:
            _inherited.make_private(str(directory))
            os._exit(function())
        finally:
            os._exit(255)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize("has_file", [False, True])
def test_the_processes_of_a_run_share_their_copy_of_a_mapping(tmp_path_factory, has_file):
    path = tmp_path_factory.mktemp("real") / "counter"
    path.write_bytes(b"\0")
    with path.open("r+b") as file, mmap.mmap(file.fileno() if has_file else -1, 1) as counter:
        counter[0] = 10

        def increment():
            counter[0] += 1
            return os.pread(file.fileno(), 1, 0)[0] if has_file else counter[0]

        first, second = map(tmp_path_factory.mktemp, ["first", "second"])
        assert [in_fork(run, increment) for run in [first, first, second]] == [11, 12, 11]
        assert counter[0] == 10
