"""Finds the true table of a generated worker, without Rowlock and without any of its code.

The oracle runs the worker's own Python source and SQL on a discrete-event model with exact timers.
Each run draws the starts of two or three workers, the arrivals of up to 64 jobs, the latencies and
at most one fault. A run that repeats or loses a job is a witness, which proves that outcome. The
absence of a witness proves nothing.

The model has only READ COMMITTED. It has no LISTEN, no deadlocks, and no statement that continues
after its connection has broken. Change it only to follow PostgreSQL, Python or the documented
contract of a queue more closely, and never to match what Rowlock reports.

    table       chooses the runs of each row, and counts their outcomes
    trial       plans one run, ends it, and names its outcomes
    fault       chooses the point of the fault, and strikes there
    world       has the clock, and schedules threads and processes
    process     stands in for the modules that a worker imports
    coroutines  turns the functions of a worker into generators
    database    executes statements, with their locks
    sql         parses statements
"""
