"""Handlers on Flask, served by Werkzeug."""

import os
import secrets
from urllib.request import urlopen

import psycopg
from flask import Flask

app = Flask(__name__)


def connect():
    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)


@app.post("/pay")
def pay():
    with connect() as db:
        (paid,) = db.execute("SELECT paid FROM invoice WHERE id = 1").fetchone()
        if not paid:
            urlopen(os.environ["PAYMENTS_URL"] + "/charges", data=b"invoice=1").read()
            db.execute("UPDATE invoice SET paid = true WHERE id = 1")
    return {"paid": True}


def withdraw_if_unchanged(db):
    """Returns whether the account still had the version that was read."""
    balance, version = db.execute("SELECT balance, version FROM account WHERE id = 1").fetchone()
    sql = "UPDATE account SET balance = %s, version = %s WHERE id = 1 AND version = %s"
    return db.execute(sql, [balance - 10, version + 1, version]).rowcount == 1


@app.post("/unchecked-version")
def unchecked_version():
    with connect() as db:
        withdraw_if_unchanged(db)
    return {"withdrawn": 10}


@app.post("/logged-conflict")
def logged_conflict():
    with connect() as db:
        if not withdraw_if_unchanged(db):
            db.execute("INSERT INTO conflict (account_id, reason) VALUES (1, 'stale version')")
            return {"error": "try again"}, 409
    return {"withdrawn": 10}


@app.post("/rotate-key")
def rotate_key():
    with connect() as db:
        (token,) = db.execute("SELECT token FROM api_key WHERE id = 1").fetchone()
        if not token:
            return {"error": "revoked"}, 403
        db.execute("UPDATE api_key SET token = %s WHERE id = 1", [secrets.token_hex(16)])
    return {"rotated": True}


if __name__ == "__main__":
    app.run(port=int(os.environ["PORT"]))
