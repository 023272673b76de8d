"""The worker of sender.py with its fix: the SELECT locks the row until the transaction ends."""

import os
import time
from pathlib import Path

import psycopg


def send_mail(job_id):
    print(f"Sending mail {job_id}")  # This stands for the real work.
    if events := os.environ.get("ROWLOCK_EVENT_FILE"):  # Only a check sets this variable.
        Path(events).write_text(f"job {job_id} handled\n")


db = psycopg.connect(os.environ["DATABASE_URL"])
while True:
    with db.transaction():
        job = db.execute("SELECT id FROM job ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED").fetchone()
        if job:
            send_mail(job[0])
            db.execute("DELETE FROM job WHERE id = %s", job)
    if not job:
        time.sleep(20)
