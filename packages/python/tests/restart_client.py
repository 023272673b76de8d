"""Records what the connections of a client see during a restart of the server.

The client is also a minimal worker, since Rowlock injects outages only into workers. It prints
each new reason for which it cannot connect, and finally all that it has seen.
"""

import os
import threading
import time
from urllib.parse import urlsplit

import psycopg
import pymysql

URL = urlsplit(os.environ["DATABASE_URL"])
IS_POSTGRES = URL.scheme.startswith("postgres")
ERRORS = (psycopg.Error, pymysql.Error)


def connect():
    if IS_POSTGRES:
        return psycopg.connect(URL.geturl(), autocommit=True).cursor()
    login = {"user": URL.username, "password": URL.password or "", "database": URL.path[1:]}
    login["ssl_disabled"] = True
    return pymysql.connect(host=URL.hostname, port=URL.port, autocommit=True, **login).cursor()


def error_of(cursor, sql):
    try:
        cursor.execute(sql)
    except ERRORS as error:
        return error.sqlstate if IS_POSTGRES else error.args[0]
    return None


def work(cursor):
    while not error_of(cursor, "DELETE FROM job"):
        time.sleep(5)


def reconnect(reasons):
    while True:
        try:
            return connect()
        except ERRORS as error:
            # psycopg does not expose the code of an error at login.
            for text, reason in [("refused", "refused"), ("the database system is", "57P03")]:
                if text in str(error) and "shutting down" not in str(error):
                    if reason not in reasons:
                        reasons.append(reason)
                        print(reason, flush=True)
            time.sleep(1)


idle = connect()
busy = connect()
threading.Thread(target=work, args=[connect()], daemon=True).start()
idle.execute("BEGIN")
idle.execute("UPDATE gate SET n = 1")
if not IS_POSTGRES:
    busy.execute("SET innodb_lock_wait_timeout = 10000000")
# On PostgreSQL, a statement that waits for the row could get it before its own session ends.
in_flight = error_of(busy, "SELECT pg_sleep(10000000)" if IS_POSTGRES else "UPDATE gate SET n = 2")
reasons = []
cursor = reconnect(reasons)
cursor.execute("SELECT n FROM gate FOR UPDATE")
seen = f"busy={in_flight} idle={error_of(idle, 'SELECT 1')} new={'+'.join(reasons)}"
seen += f" row={cursor.fetchone()[0]}"
print(seen, flush=True)
cursor.execute("INSERT INTO seen VALUES (%s)", [seen])
