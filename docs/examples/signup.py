"""Registers an address, and fails with a unique violation if it is already registered."""

import os

import psycopg

with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
    connection.execute("INSERT INTO account VALUES ('ann@example.com')")
