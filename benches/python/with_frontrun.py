"""Checks the job queue with frontrun, and prints the result as JSON. Run by compare.py."""

import functools
import json
import sys
import time

import frontrun
import psycopg

import job_queue


def reset(url):
    with psycopg.connect(url) as connection:
        connection.execute("DELETE FROM job")
        connection.execute(job_queue.JOBS)
    return url


def every_job_ran_once(url):
    with psycopg.connect(url) as connection:
        return not connection.execute(job_queue.NOT_RUN_ONCE).fetchall()


def main(url, workload, options):
    with psycopg.connect(url) as connection:
        connection.execute(job_queue.SETUP)
    start = time.monotonic()
    result = frontrun.explore(
        setup=functools.partial(reset, url),
        workers=job_queue.WORKLOADS[workload],
        count=job_queue.WORKERS,
        invariant=every_job_ran_once,
        **options,
    )
    summary = {
        "seconds": time.monotonic() - start,
        "executions": result.num_explored,
        "failure": result.explanation if result.property_holds is False else None,
    }
    print(json.dumps(summary))


if __name__ == "__main__":
    main(**json.load(sys.stdin))
