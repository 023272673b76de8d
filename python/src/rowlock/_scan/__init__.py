"""``pytest --rowlock-scan``: hands the requests of a test suite to ``rowlock scan --capture``.

This package only records and replays. The command chooses the races, schedules them, judges them
and writes the report. `recorder` has the interface for the adapters, and `recording` lists them.
"""
