"""Adds, claims and deletes jobs on `rowlock serve`. Usage: client.py STATEMENTS"""

import os
import sys
from typing import Any
from urllib.parse import urlparse


def connect(text: str) -> Any:
    url = urlparse(text)
    if url.scheme != "mysql":
        import psycopg

        return psycopg.connect(text, autocommit=True)
    import pymysql

    return pymysql.connect(
        host=url.hostname,
        port=url.port,
        user=url.username,
        password=url.password or "",
        database=url.path[1:],
        autocommit=True,
    )


sql = connect(os.environ["DATABASE_URL"]).cursor()
for job in range(1, int(sys.argv[1]) // 4 + 1):
    sql.execute("INSERT INTO job VALUES (%s, %s, 0)", [job, f"job {job}"])
    sql.execute("UPDATE job SET runs = runs + 1 WHERE id = %s", [job])
    sql.execute("SELECT runs FROM job WHERE name = %s", [f"job {job}"])
    if sql.fetchone()[0] != 1:
        sys.exit(f"job {job} has not run once")
    # Every other job stays in the table.
    sql.execute("DELETE FROM job WHERE id = %s", [job if job % 2 else -1])
