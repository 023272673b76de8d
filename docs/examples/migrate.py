"""Creates the job table."""

import os

import psycopg

with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
    connection.execute("CREATE TABLE job (id serial PRIMARY KEY, state text, runs int DEFAULT 0)")
