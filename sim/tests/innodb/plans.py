"""Records in `plans.txt` what live servers do under each plan of a statement.

    python3 plans.py mysql-9.7=mysql://root@127.0.0.1:3306 mariadb-10.11=... mariadb-11.8=...

Rewrites the last field of the lines for the given servers. Requires PyMySQL. The script drops and
creates the database `lab_plans`.
"""

import json
import pathlib
import re
import sys
from urllib.parse import urlparse

import pymysql

DATABASE = "lab_plans"


def connect(url):
    url = urlparse(url)
    return pymysql.connect(host=url.hostname, port=url.port, user=url.username, password=url.password or "", autocommit=True)


def result(cursor, sql):
    affected = cursor.execute(sql)
    if cursor.description:
        return "rows " + json.dumps(cursor.fetchall(), default=int)
    return f"ok {affected}"


def observe(url, fixture, statements):
    with connect(url) as first, connect(url) as second:
        session, probe = first.cursor(), second.cursor()
        tables = re.findall(r"create table (\w+)", fixture)
        setup = [f"drop database if exists {DATABASE}", f"create database {DATABASE}", f"use {DATABASE}"]
        for sql in setup + fixture.split("; ") + ["analyze table " + ", ".join(tables)]:
            probe.execute(sql)
        for sql in [f"use {DATABASE}", "begin"] + statements:
            outcome = result(session, sql)
        for table in tables:
            free = result(probe, f"select id from {table} force index (primary) for update skip locked")
            outcome += f", free in {table} {free.removeprefix('rows ')}"
        session.execute("rollback")
        return outcome


def main(urls):
    path = pathlib.Path(__file__).with_name("plans.txt")
    lines = path.read_text().splitlines()
    for number, line in enumerate(lines):
        if line.startswith("    "):
            name, forcing, _ = line.strip().split(" | ")
            if server in urls and (name == "default" or forcing != "-"):
                sent = statements if name == "default" else statements[:-1] + forcing.split("; ")
                lines[number] = f"    {name} | {forcing} | {observe(urls[server], fixture, sent)}"
        elif line.startswith("  "):
            server = line.strip()
        elif line.startswith("fixture "):
            fixture = line.removeprefix("fixture ")
        elif line and not line.startswith("#"):
            statements = line.split("; ")
    path.write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main(dict(argument.split("=", 1) for argument in sys.argv[1:]))
