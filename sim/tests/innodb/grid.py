"""Combines every kind of predicate and statement on the tables `l` and `l2` of `observe.py`.

    python3 grid.py SHARE FILE mysql-9.7=/path/to/socket mariadb-10.11=/path/to/socket ...

Writes the fraction SHARE of the statements (1 means all, about 3800) in the format of
`footprints.txt`, each at three isolation levels.
"""

import random
import sys
import threading

import observe


def of_column(index, column, hit, miss, last, before, behind, *more):
    """Returns predicates that match a value, miss it or are out of range, and some others."""
    values = (
        f"{column}{op}{value}"
        for op, values in (
            ("=", (hit, last, miss, before, behind)),
            ("<", (hit, miss, before)),
            ("<=", (hit, miss)),
            (">", (hit, miss, behind)),
            (">=", (hit, miss, behind)),
        )
        for value in values
    )
    return [(index, condition) for condition in [*values, *more]]


L = [
    *of_column(
        "PRIMARY", "id", 20, 25, 40, 5, 99,
        "id=20 and n=999", "id=20 and n=20", "id in (10,30)", "id in (30,10,99)", "id in (20,25)",
        "id between 20 and 30", "id between 15 and 25", "id between 22 and 28", "id between 40 and 50",
        "id>10 and n=30", "id>10 and id<40", "id>=10 and id<30", "id<>20", "not id=20", "id is null",
        "id is not null", "id=20 or id=40", "id<20 or id>30", "1=1", "1=1 order by id limit 1",
        "1=1 order by id desc limit 1", "1=1 order by id limit 2", "id>15 order by id limit 1",
        "id>15 order by id desc limit 1", "id<35 order by id desc limit 1", "id>=20 order by id limit 2",
        "n>=20 order by id limit 1", "n>=20 order by id desc limit 1",
    ),
    *of_column(
        "u", "u", 20, 25, 30, 5, 99,
        "u=20 and n=999", "u=20 and n=20", "u in (10,30)", "u in (10,25)", "u is null", "u is not null",
        "u between 10 and 20", "u between 15 and 25", "u is null or u=20", "u<=>20", "u<=>null", "u<>20",
        "u=20 or u=30", "u is null limit 1", "u>10 order by u limit 1", "u>10 order by u desc limit 1",
        "1=1 order by u limit 1", "1=1 order by u desc limit 1",
    ),
    *of_column(
        "s", "s", 20, 25, 30, 5, 99,
        "s=20 and n=999", "s=20 and n=30", "s in (10,30)", "s in (20,25)", "s between 20 and 30",
        "s between 15 and 25", "s=20 and id=30", "s=20 and id>20", "s>=20 and id>=30", "s<>20", "s<=>20",
        "s is null", "s=20 or s=10", "s=20 limit 1", "s=20 order by id limit 1", "s=20 order by id desc limit 1",
        "s>=20 order by s limit 1", "s<30 order by s desc limit 1", "1=1 order by s limit 1",
        "1=1 order by s desc limit 1",
    ),
    *(
        (None, condition)
        for condition in (
            "n=20", "n=999", "n=30 limit 1", "n>=20 order by n limit 1", "n=20 or n=30", "id=20 or s=30",
            "u=10 or s=20", "id=10 or u=30", "s=20 and u=30", "id=20 and s=20", "id=20 and u=20",
            "1=1 limit 2", "id>10 limit 1", "id in (select id from dst)", "id not in (select id from dst)",
            "exists (select 1 from dst where dst.id=l.id)", "not exists (select 1 from dst where dst.id=l.id)",
        )
    ),
]

L2 = [
    *of_column("PRIMARY", "id", 20, 25, 40, 5, 99, "id in (10,20,99)", "id in (30,10)", "id=40 and st='new'"),
    *of_column("u", "u", 20, 25, 40, 5, 99, "u in (10,30)", "u=20 and st='run'", "u between 10 and 20"),
    *(
        ("ab", condition)
        for condition in (
            "a=1 and b=2", "a=1 and b=9", "a=2 and b=2", "a=1", "a=2", "a=9", "a=1 and b>1", "a=1 and b<=2",
            "a>1", "a<=1", "a in (1,2)", "a in (1,2) and b=1", "a=1 and b in (1,2)", "(a,b)=(1,2)", "b=2",
            "a=1 order by b limit 1", "a=1 order by b desc limit 1", "1=1 order by a,b limit 1",
        )
    ),
    *(
        ("sp", condition)
        for condition in (
            "st='new'", "st='run'", "st='old'", "st='zzz'", "st='new' and pri<=5", "st='new' and pri>5",
            "st='new' and pri=5", "st='new' and pri=4", "st='new' and pri<=0", "st in ('new','run')", "st<>'new'",
            "st like 'n%'", "st='new' and a=2", "st='new' limit 1", "st='new' order by pri limit 1",
            "st='new' order by pri limit 2", "st='new' order by pri desc limit 1", "st='new' order by id limit 1",
            "st='new' and pri<=5 order by pri limit 1", "st='new' and pri>=5 order by pri desc limit 1",
            "st in ('new','run') order by pri limit 1",
        )
    ),
    *(
        (None, condition)
        for condition in (
            "u=10 or a=2", "u=10 or id=20", "st='new' or u=40", "a=1 or st='run'", "u=10 and a=1", "pri=5",
            "pri<=5 order by pri limit 1",
        )
    ),
]


def statements(table, conditions, change, change_index):
    made = []
    for index, condition in conditions:
        forced = f" force index({index})" if index else ""
        for hint in {forced, ""}:
            made += [
                f"select {columns} from {table}{hint} where {condition} {lock}"
                for columns in ("*", "id")
                for lock in ("for update", "lock in share mode")
            ]
            made.append(f"update {table}{hint} set {change} where {condition}")
        made += [
            f"select * from {table}{forced} where {condition}",
            f"select * from {table}{forced} where {condition} for update skip locked",
            f"update {table} set {change_index} where {condition}",
            f"delete from {table} where {condition}",
        ]
    return [(table, sql) for sql in sorted(set(made))]


if __name__ == "__main__":
    share, path = float(sys.argv[1]), sys.argv[2]
    observe.SV.update(server.split("=", 1) for server in sys.argv[3:])
    every = statements("l", L, "n=n+1", "s=25") + statements("l2", L2, "pri=pri+0", "st='run'")
    r = random.Random(1)
    chosen = [statement for statement in every if r.random() < share]
    out = {}
    threads = [
        threading.Thread(target=observe.serve, args=(server, chosen, out, observe.LEVELS))
        for server in observe.SV
    ]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    observe.write(path, chosen, out)
