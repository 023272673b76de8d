"""A failing test for pytest."""

from increment import increment
from rowlock import Explorer


def test_both_count(rowlock: Explorer) -> None:
    rowlock.setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")
    rowlock.faults("none").process(increment, count=2)
    rowlock.at_end("both count", "SELECT n FROM counter WHERE n <> 2").assert_holds()
