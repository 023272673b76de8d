"""Claims one job. Two workers can claim the same one, because the row is not locked."""

import os

import psycopg

with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
    if job := connection.execute("SELECT id FROM job WHERE state = 'ready'").fetchone():
        connection.execute("UPDATE job SET state = 'running', runs = runs + 1 WHERE id = %s", job)
