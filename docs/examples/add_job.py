"""Adds a job for each number in the arguments, or else for each line of standard input."""

import os
import sys

import psycopg

with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
    for number in sys.argv[1:] or sys.stdin:
        connection.execute("INSERT INTO job (id) VALUES (%s)", [int(number)])
