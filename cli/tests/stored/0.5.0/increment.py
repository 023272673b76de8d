"""Increments a counter, and can overwrite the increment of another process."""

from database import connect


def increment(_url: str = "") -> None:
    db = connect()
    [(n,)] = db.execute("SELECT n FROM counter").fetchall()
    db.execute(f"UPDATE counter SET n = {n + 1}")


if __name__ == "__main__":
    increment()
