"""Polls for jobs forever. Two workers can deliver the same job, because the row is not locked."""

import os
import time

import psycopg

with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
    while True:
        if job := connection.execute("SELECT id FROM job ORDER BY id LIMIT 1").fetchone():
            connection.execute("INSERT INTO delivery VALUES (%s)", job)
            connection.execute("DELETE FROM job WHERE id = %s", job)
        else:
            time.sleep(1)
