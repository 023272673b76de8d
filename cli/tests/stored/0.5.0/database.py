"""Connects to the database of a check, which is SQLite or PostgreSQL."""

import os
from typing import Any


def connect() -> Any:
    if path := os.environ.get("DATABASE_PATH"):
        import sqlite3

        return sqlite3.connect(path, isolation_level=None)
    import psycopg

    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
