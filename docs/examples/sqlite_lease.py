"""Leases a job in a SQLite file for 30 seconds, and then runs it."""

import os
import sqlite3
import time

db = sqlite3.connect(os.environ["DATABASE_PATH"], isolation_level=None)
claim = "UPDATE job SET leased_until = :now + 30 WHERE runs = 0 AND leased_until < :now"
if db.execute(claim, {"now": int(time.time())}).rowcount:
    db.execute("UPDATE job SET runs = runs + 1")
