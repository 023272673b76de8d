"""A short program, which releases the expired leases, and then leases and completes one job."""

import os
from urllib.parse import urlparse

import pymysql

url = urlparse(os.environ["DATABASE_URL"])
with pymysql.connect(
    host=url.hostname,
    port=url.port,
    user=url.username,
    password=url.password or "",
    database=url.path[1:],
    autocommit=True,
) as db:
    sql = db.cursor()
    sql.execute(
        "UPDATE job SET taken_at = NULL, attempt = attempt + 1"
        " WHERE completions = 0 AND taken_at <= NOW(6) - INTERVAL 5 MINUTE"
    )
    db.begin()
    if sql.execute(
        "SELECT id, attempt FROM job WHERE taken_at IS NULL"
        " ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
    ):
        job, attempt = sql.fetchone()
        sql.execute("UPDATE job SET taken_at = NOW(6) WHERE id = %s", [job])
        db.commit()
        sql.execute(
            "UPDATE job SET completions = completions + 1 WHERE id = %s AND attempt = %s",
            [job, attempt],
        )
