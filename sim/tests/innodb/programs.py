"""Generates random scripts of two to four sessions on small tables, for `sessions.py`.

The same seed produces the same scripts.
"""

import random

TABLES = {
    "t": (
        [
            "create table t (id int primary key, v int, k int, key(k)) engine=innodb",
            "insert into t values (1,10,1),(2,20,2),(3,30,3),(6,60,6)",
        ],
        [
            "select * from t where id=# for update",
            "select * from t where id=# lock in share mode",
            "select * from t where k=# for update",
            "select id from t force index(k) where k=# lock in share mode",
            "select * from t where id>=# for update",
            "select * from t force index(k) where k<=# for update",
            "select * from t where id between # and # for update",
            "select * from t where id=# for update nowait",
            "select * from t where k>=# for update skip locked",
            "select * from t order by id desc limit 1 for update",
            "select * from t where v=#0 for update",
            "select * from t",
            "select * from t where id=#",
            "update t set v=v+1 where id=#",
            "update t set v=v+1 where k=#",
            "update t set v=v+1 where v=#0",
            "update t set k=k+1 where id=#",
            "update t set k=# where id=#",
            "update t set k=# where k=#",
            "update t set id=# where id=#",
            "update t set v=v+1 where id>=#",
            "update t set v=0",
            "update t set v=v+1 order by id limit 1",
            "delete from t where id=#",
            "delete from t where k=#",
            "delete from t where id>#",
            "insert into t values (#,1,#)",
            "insert into t values (#,1,#)",
            "insert into t values (#,1,#),(#,2,#)",
            "insert ignore into t values (#,1,#)",
            "insert into t values (#,1,#) on duplicate key update v=v+1",
            "insert into t values (#,1,#) on duplicate key update k=k+1",
            "replace into t values (#,1,#)",
        ],
    ),
    "z": (
        [
            "create table z (id int primary key, u int unique, v int) engine=innodb",
            "insert into z values (1,1,0),(2,3,0),(4,5,0),(6,null,0)",
        ],
        [
            "select * from z where u=# for update",
            "select * from z where u=# lock in share mode",
            "select * from z force index(u) where u>=# for update",
            "select id from z where u=# for update",
            "select * from z where id=# for update skip locked",
            "select * from z",
            "update z set v=v+1 where u=#",
            "update z set u=# where id=#",
            "update z set u=# where u=#",
            "update z set u=null where id=#",
            "update z set v=1 where v=0",
            "delete from z where u=#",
            "delete from z where id=#",
            "insert into z values (#,#,1)",
            "insert into z values (#,#,1)",
            "insert into z values (#,#,1),(#,#,1)",
            "insert into z values (#,null,1)",
            "insert ignore into z values (#,#,1)",
            "insert into z values (#,#,1) on duplicate key update v=v+1",
            "insert into z values (#,#,1) on duplicate key update u=u+1",
            "replace into z values (#,#,1)",
        ],
    ),
    "jobs": (
        [
            "create table jobs (id int primary key auto_increment, status varchar(10) not null, owner varchar(10), "
            "run_at int not null default 0, key st(status, run_at)) engine=innodb",
            "insert into jobs (status, run_at) values ('new',1),('new',2),('new',3),('run',1),('done',5)",
        ],
        [
            "select id from jobs where status='new' order by id limit 1 for update skip locked",
            "select id from jobs where status='new' order by run_at limit 1 for update skip locked",
            "select id from jobs where status='new' and run_at<=# order by run_at limit 1 for update skip locked",
            "select id from jobs where status='new' order by run_at limit 1 for update",
            "select id from jobs where status='new' and run_at<=# order by run_at, id limit 2 for update nowait",
            "select count(*) from jobs where status='new'",
            "update jobs set status='run',owner='me' where id=#",
            "update jobs set status='run',owner='me' where id=# and status='new'",
            "update jobs set status='run' where status='new' order by run_at limit 1",
            "update jobs set status='run' where status='new' order by id limit 1",
            "update jobs set status='new', run_at=run_at+1 where status='run'",
            "update jobs set run_at=# where id=#",
            "update jobs set owner=null where status='run' and run_at<#",
            "delete from jobs where status='done'",
            "delete from jobs where id=#",
            "delete from jobs where status='new' order by run_at limit 1",
            "insert into jobs (status, run_at) values ('new',#)",
            "insert into jobs (status, run_at) values ('new',#),('run',#)",
            "select id from jobs where id=# for update",
        ],
    ),
    "pc": (
        [
            "create table p (id int primary key, n int) engine=innodb",
            "create table c (id int primary key, pid int, n int, key pid (pid), "
            "constraint f foreign key (pid) references p (id) on delete cascade) engine=innodb",
            "insert into p values (1,0),(2,0),(4,0)",
            "insert into c values (1,1,0),(2,1,0),(5,2,0)",
        ],
        [
            "insert into c values (#,#,1)",
            "insert into c values (#,#,1)",
            "insert into p values (#,1)",
            "delete from p where id=#",
            "delete from c where id=#",
            "delete from c where pid=#",
            "update p set n=n+1 where id=#",
            "update p set id=# where id=#",
            "update c set pid=# where id=#",
            "update c set n=n+1 where pid=#",
            "select * from p where id=# for update",
            "select * from p where id=# lock in share mode",
            "select * from c where pid=# for update",
            "select p.id, c.id from p join c on c.pid=p.id where p.id=# for update",
            "select * from c",
        ],
    ),
    "h": (
        [
            "create table h (a int, b int, key a (a)) engine=innodb",
            "insert into h values (1,1),(2,2),(2,3),(4,4)",
        ],
        [
            "select * from h where a=# for update",
            "select * from h where b=# for update",
            "select * from h where b=# for update skip locked",
            "select * from h lock in share mode",
            "update h set b=b+1 where a=#",
            "update h set a=# where b=#",
            "update h set b=9 where b=# limit 1",
            "delete from h where a=#",
            "delete from h where b=#",
            "insert into h values (#,#)",
            "insert into h values (#,#),(#,#)",
            "select * from h",
        ],
    ),
}

LEVELS = [["rr"], ["rr"], ["rr"], ["rc"], ["rc"], ["ser"]]


def script(r):
    """Returns the setup and the steps of a random script."""
    setup, statements = TABLES[r.choice(list(TABLES))]
    fill = lambda sql: "".join(str(r.randint(1, 7)) if c == "#" else c for c in sql)
    own = []
    for name in "ABCD"[: r.choice([2, 2, 3, 3, 4])]:
        block = r.random() < 0.85
        lines = [fill(r.choice(statements)) for _ in range(r.choice([1, 2, 2, 3, 4]) if block else 1)]
        if block:
            if r.random() < 0.06:
                lines.insert(r.randrange(len(lines)), "savepoint s")
                lines.append("rollback to savepoint s")
            lines = ["begin"] + lines + [r.choice(["commit", "commit", "rollback"])]
        own.append([f"{name}: {line}" for line in lines])
    steps = []
    ends = False
    while any(own):
        # Make the transactions overlap most of the time.
        going = [lines for lines in own if len(lines) > 1] if r.random() < 0.8 else []
        lines = r.choice(going or [lines for lines in own if lines])
        if not ends and len(lines) == 1 and len(steps) > 2:
            # List the locks of all sessions before the first transaction ends.
            steps.append("LOCKS:")
            ends = True
        steps.append(lines.pop(0))
    tables = [sql.split()[2] for sql in setup if sql.startswith("create")]
    return setup, steps + ["LOCKS:"] + [f"Z: select * from {table}" for table in tables]


def scripts(seed, count):
    """Generates `count` scripts in the format that `sessions.read` returns."""
    r = random.Random(seed)
    made = []
    for number in range(count):
        setup, steps = script(r)
        levels = r.choice(LEVELS)
        if r.random() < 0.2:
            levels = levels + [levels[0] + "+si"]
        made.append((f"random {seed}.{number}", levels, setup, [], steps))
    return made
