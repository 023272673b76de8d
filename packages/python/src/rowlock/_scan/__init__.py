"""The Python half of ``pytest --rowlock-scan``, which looks for races in an existing test suite.

This package runs inside the test process. It records the requests that the tests send, and replays
them on demand. The other half is a separate process, ``rowlock scan --capture``, which chooses the
requests to race, orders their statements, judges the outcomes and writes the report.

The modules of this package use these terms:

A *request* is an HTTP request that a test sends through a test client. A *direct call* is a call
from a test to a function of the application. If it writes, it is treated like a request.

A *race* is the search of the orders in which the SQL statements of two requests can interleave. A
*run* executes one of those orders.

A *paused fork* is a copy of the test process that is made for one request. In each run, a new child
of that copy replays the request; see `paused`. The fork is normally made before the request. A
*late* fork is made afterward, once it is known that a pull request affects the request.

A *rerun* is a further execution of some tests, such as on the base of a pull request; see `reruns`.

An *adapter* hooks into one framework or ORM. `recorder` has the interface for the adapters, and
`recording` lists them.
"""
