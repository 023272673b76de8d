"""The designs, which are correct, and the bugs. A bug is a design with one edit of worker.py, schema.sql or the enqueue statement."""

from pathlib import Path

HERE = Path(__file__).resolve().parent
ADD = "INSERT INTO job (id) VALUES ({n})"
USUAL = "none and shutdown: once. delay, crash, drop, kill and outage: twice, since each can come between the handler and its acknowledgment."
LOCKED = "none, delay and shutdown: once, since no lock expires. crash, drop, kill and outage: twice."

# `promise` has the properties that the design promises beyond the contract of --handled.
DESIGNS = {
    "row-lock": dict(use="claim=row-lock batch=3 flaky=1", table=LOCKED),
    "advisory": dict(use="claim=advisory", table=LOCKED),
    "lease": dict(use="batch=10 work=5 prune=1", table=USUAL),
    "threads": dict(use="threads=2 heartbeat=1 work=60 flaky=1", table=USUAL + " A shutdown kills a long handler, and may repeat its job."),
    "notify": dict(use="listen=1 batch=5 flaky=1", table=USUAL,
        enqueue="WITH added AS (INSERT INTO job (id) VALUES ({n}) RETURNING id) SELECT pg_notify('job', '') FROM added"),
    "limits": dict(use="limit=2 ordered=1 flaky=1 work=5", table=USUAL,
        enqueue="INSERT INTO job (id, order_key) VALUES ({n}, {n} % 3)",
        promise=["SELECT count(*) FROM job WHERE state = 'running' HAVING count(*) > 2",
                 "SELECT b.id FROM job a JOIN job b ON a.order_key = b.order_key AND a.id < b.id WHERE a.state <> 'dead' AND b.state = 'running'"]),
    "cron": dict(use="leader=1", table=USUAL,
        enqueue="INSERT INTO job (id, state, run_at) VALUES ({n}, 'scheduled', now() + interval '60 seconds')",
        promise=["SELECT minute FROM cron_run GROUP BY minute HAVING count(*) > 1"]),
    "unique": dict(use="work=5", table=USUAL,
        enqueue="INSERT INTO job (id, unique_key, items) VALUES ({n}, 'digest', '{n}') "
                "ON CONFLICT (unique_key) WHERE attempts = 0 DO UPDATE SET items = job.items || ' ' || excluded.items"),
    "outbox": dict(use="claim=outbox batch=5", table=LOCKED, enqueue="INSERT INTO outbox (id) VALUES ({n})"),
}

BUGS = {}


def bug(name, design, needs, rows, result, why, *edits):
    """The right table is that of the design, with `result` in at least one of `rows`. `edits` alternates old and new text."""
    BUGS[name] = dict(design=design, needs=needs, rows=rows.split(), result=result, why=why, edits=list(zip(edits[::2], edits[1::2])))


bug("lock-in-autocommit", "row-lock", "a race", "none", "TWICE",
    "Without a transaction, the row lock ends with the SELECT, so both workers take the job.",
    "def work_with_row_locks():\n    with connection() as db, db.transaction():", "def work_with_row_locks():\n    with connection() as db:")

bug("batch-outlives-lease", "lease", "a long queue", "none", "TWICE",
    "Nothing renews a job that waits in its batch. The seventh job of a batch ends after its lease, and the other worker takes it too.",
    "        elif place > 0 and not renew(job):\n            continue  # Its lease ran out while it waited here, and another worker has it.\n", "")

bug("failure-finishes-job", "lease", "a failing handler (this one never fails by itself)", "error", "NEVER",
    "A handler's error is swallowed, and its job is deleted. One error of the handler loses the job. "
    "Unless --faults names `error`, the right result is `incomplete`, with `treated as success` in that row.",
    "    except Exception:\n        return retry_later\n", "    except Exception as error:\n        print(error, file=sys.stderr)\n")

bug("gives-up-reconnecting", "threads", "an outage of three minutes", "outage", "NEVER",
    "After ten errors in a row, which take 180 s, each thread ends. The process lives on and takes nothing.",
    "            errors += 1\n", "            errors += 1\n            if errors == 10:\n                raise\n")

bug("heartbeat-covers-lost-claim", "threads", "one fault", "drop kill outage", "NEVER",
    "The heartbeat renews all jobs with this owner. If the reply to a claim is lost, it renews forever a job that no thread runs.",
    'execute(sql + " AND id = ANY(%s::bigint[])", [ME, sorted(in_progress)])', "execute(sql, [ME])")

bug("reaper-in-two-steps", "threads", "two faults", "crash drop kill outage", "NEVER",
    "One fault lets a lease expire. A second, between the reaper's two statements, leaves a running job without a lease, which nothing reaps.",
    "def reap():\n    with connection() as db, db.transaction():", "def reap():\n    with connection() as db:")

bug("heartbeat-dies", "threads", "a fault, and then a later job", "none drop kill outage", "TWICE",
    "One connection error ends the heartbeat's thread. From then on, with no further fault, every job of that worker is reaped while it runs, and runs again.",
    "    start(repeat, heartbeat, lambda: False)  # It continues while the last jobs finish.\n",
    "\n    def beat():\n        while True:\n            heartbeat()\n\n    start(beat)\n")

bug("listen-not-renewed", "notify", "a fault in both workers, and then a later job", "outage kill drop", "NEVER",
    "Only the first connection listens. After an outage, no new job wakes a worker.",
    '        db.execute("LISTEN job")\n', "",
    "if Use.threads == 1:\n", 'if Use.listen:\n    execute("LISTEN job")\nif Use.threads == 1:\n')

bug("retry-sets-no-timer", "notify", "a failing handler", "none", "NEVER",
    "The timer covers leases but not retries. A failed job waits until some later job wakes a worker, so the last one waits forever.",
    "WHERE state IN ('running', 'ready') AND attempts > 0", "WHERE state = 'running'")

bug("limit-at-read-committed", "limits", "three workers", "none", "violated",
    "At READ COMMITTED, two workers both count one running job and both claim. With a third worker, three jobs run under a limit of two.",
    "IsolationLevel.SERIALIZABLE", "IsolationLevel.READ_COMMITTED")

bug("scheduler-looks-back-one-tick", "cron", "a fault of the leader as a job comes due", "crash delay outage shutdown", "NEVER",
    "The leader releases only the jobs that came due in the last 15 s. A change of leader takes 30 s or more, and the jobs of that gap stay scheduled.",
    """execute("UPDATE job SET state = 'ready' WHERE state = 'scheduled' AND run_at <= now()")""",
    """recently = f"BETWEEN now() - interval '{15 * SECOND:g} seconds' AND now()"\n"""
    """        execute(f"UPDATE job SET state = 'ready' WHERE state = 'scheduled' AND run_at {recently}")""")

bug("unique-covers-running", "unique", "a second job during the handler", "none", "NEVER",
    "A request is merged into a job that is already running, and is deleted with it.",
    "WHERE attempts = 0", "WHERE state <> 'dead'")

bug("cursor-skips-late-commit", "outbox", "two producers", "none delay", "NEVER",
    "A row gets its number at the INSERT. If a later number commits first, the cursor passes the earlier row.",
    "DEFAULT now(), seq bigint);", "DEFAULT now(), seq bigint DEFAULT nextval('outbox_seq'));")


def write(name, directory):
    """Writes the worker and the schema of a design or a bug. Returns its design and its enqueue statement."""
    design = DESIGNS[BUGS[name]["design"] if name in BUGS else name]
    texts = [(HERE / "worker.py").read_text(), (HERE / "schema.sql").read_text(), design.get("enqueue", ADD)]
    for old, new in BUGS[name]["edits"] if name in BUGS else []:
        assert max(text.count(old) for text in texts) == 1, (name, old)
        texts = [text.replace(old, new) for text in texts]
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "worker.py").write_text(texts[0])
    (directory / "schema.sql").write_text(texts[1])
    return design, texts[2]
