"""Reads some settings, and claims a job. Usage: claim.py STATEMENTS HAS_RACE"""

import os
import sys

import psycopg


def claim(url: str, statements: int, *, has_race: bool) -> None:
    with psycopg.connect(url) as db:
        for number in range(statements):
            db.execute("SELECT amount FROM setting WHERE id = %s", [number + 1])
        if job := db.execute("SELECT id FROM job WHERE runs = 0").fetchone():
            guard = "" if has_race else " AND runs = 0"
            db.execute(f"UPDATE job SET runs = runs + 1 WHERE id = %s{guard}", job)


if __name__ == "__main__":
    claim(os.environ["DATABASE_URL"], int(sys.argv[1]), has_race=sys.argv[2] == "1")
