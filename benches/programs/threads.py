"""A worker that polls once a second, while spare threads wait for work that never comes.

The first argument is the number of those threads. With a second one, the worker makes that many
polls, a few milliseconds apart, and exits.
"""

import itertools
import os
import sys
import threading
import time
from collections.abc import Iterable

import psycopg

is_bare = len(sys.argv) > 2
interval = 0.003 if is_bare else 1


def rounds() -> Iterable[int]:
    return range(int(sys.argv[2])) if is_bare else itertools.count()


def spare() -> None:
    for _ in rounds():
        threading.Event().wait(interval)


for _ in range(int(sys.argv[1])):
    threading.Thread(target=spare, daemon=not is_bare).start()
with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
    for _ in rounds():
        db.execute("UPDATE job SET runs = runs + 1 WHERE runs = 0")
        time.sleep(interval)
