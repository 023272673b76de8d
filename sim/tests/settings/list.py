"""Lists all settings of a real server, each with values that differ from its current one.

    list.py postgres URL.. > postgres.txt     (needs psycopg)
    list.py mysql URL.. > mysql.txt           (needs PyMySQL; also for mariadb.txt)
    list.py sqlite > sqlite.txt

With several URLs, the output is the union of their settings. Each line has a name and SQL literals,
separated by tabs. SQL modes are listed as `sql_mode.NAME`.
"""

import sys
from urllib.parse import urlparse

OTHER = ["'other'"]


def numbers(current):
    return [str(n) for n in sorted({0, 1, 2 * current + 2} - {current})]


def postgres(url):
    import psycopg

    query = "SELECT lower(name), vartype, setting, enumvals FROM pg_settings"
    # These two are hidden from `pg_settings`.
    yield from [("role", OTHER), ("default_with_oids", ["on"])]
    for name, kind, value, labels in psycopg.connect(url).execute(query):
        if kind == "bool":
            yield name, ["off" if value == "on" else "on"]
        elif kind == "enum":
            yield name, [f"'{label}'" for label in labels if label != value]
        else:
            yield name, OTHER if kind == "string" else numbers(int(float(value)))


def mysql(url):
    import pymysql

    url = urlparse(url)
    options = dict(host=url.hostname, port=url.port, user=url.username, password=url.password or "")
    cursor = pymysql.connect(autocommit=True, **options).cursor()
    cursor.execute("SHOW VARIABLES")
    for name, value in cursor.fetchall():
        if value in ("ON", "OFF"):
            yield name, ["OFF" if value == "ON" else "ON"]
        elif value.isdigit() and int(value) < 2**32 and name not in ("pseudo_thread_id", "port"):
            yield name, numbers(int(value))
        else:
            yield name, OTHER + ["7"]
    for bit in range(64):
        try:
            cursor.execute(f"SET sql_mode = {1 << bit}")
        except pymysql.Error:
            continue
        cursor.execute("SELECT @@sql_mode")
        for mode in filter(None, cursor.fetchone()[0].split(",")):
            yield f"sql_mode.{mode}", [f"'{mode}'"]


def sqlite(_):
    import sqlite3

    for (name,) in sqlite3.connect(":memory:").execute("PRAGMA pragma_list").fetchall():
        row = sqlite3.connect(":memory:").execute(f"PRAGMA {name}").fetchone()
        if row and len(row) == 1 and isinstance(row[0], int):
            yield name, [str(1 - row[0])] if row[0] in (0, 1) else numbers(row[0])
        else:
            yield name, OTHER + ["1"]


settings = {}
for address in sys.argv[2:] or [None]:
    settings.update({"postgres": postgres, "mysql": mysql, "sqlite": sqlite}[sys.argv[1]](address))
for setting, values in sorted(settings.items()):
    print(setting, *values, sep="\t")
