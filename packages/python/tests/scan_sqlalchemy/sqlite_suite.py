"""Models and rows that only SQLite accepts."""

import contextlib
import datetime

import sqlalchemy as sa
from flask import Flask
from sqlalchemy.pool import StaticPool

models = sa.MetaData()
account = sa.Table(
    "account",
    models,
    sa.Column("id", sa.Integer, sa.Sequence("account_number"), primary_key=True),
    sa.Column("name", sa.String(3, collation="NOCASE")),
    sa.Column("balance", sa.Integer),
    sa.Column("number", sa.Integer),
    sa.Column("kind", sa.Enum("plain", "gold")),
    sa.Column("is_open", sa.Boolean, server_default=sa.text("1")),
    sa.Column("notice", sa.Interval),
    sa.Column("photo", sa.BLOB),
    sa.Column("tag", sa.ForeignKey("tag.label")),
    sa.UniqueConstraint("name", name="one_each"),
)
tag = sa.Table(
    "tag",
    models,
    sa.Column("id", sa.Integer),
    sa.Column("label", sa.Text),
    sa.UniqueConstraint("id", name="one_each"),
)
visit = sa.Table("visit", models, sa.Column("day", sa.Text, sa.CheckConstraint("day GLOB '2*'")))
reading = sa.Table("reading", models, sa.Column("value", sa.Integer))

engine = sa.create_engine("sqlite://", poolclass=StaticPool)
app = Flask(__name__)
NOTICE = datetime.timedelta(days=2, microseconds=5)


@app.post("/deposit")
def deposit():
    # An error that every run has is no reason to doubt a finding.
    with contextlib.suppress(sa.exc.ProgrammingError), engine.begin() as connection:
        connection.execute(sa.text("SELECT sqlite_version()"))
    with engine.begin() as connection:
        row = connection.execute(account.select().where(account.c.name == "ALICE")).one()
        assert row.notice == NOTICE and row.is_open
        connection.execute(account.update().values(balance=row.balance + 1, kind="gold"))
    return ""


@app.post("/open")
def open_account():
    with engine.begin() as connection:
        if not connection.execute(account.select().where(account.c.name == "bob")).first():
            try:
                with connection.begin_nested():
                    connection.execute(account.insert().values(name="bob"))
            except sa.exc.IntegrityError:
                # Only a race gets here.
                connection.execute(visit.select())
    return ""


@app.post("/visit")
def add_visit():
    with engine.begin() as connection:
        connection.execute(visit.insert().values(day="2026"))
    return ""


def test_requests():
    models.create_all(engine)
    with engine.begin() as connection:
        connection.execute(
            account.insert().values(name="alice", balance=1, number=2**40, notice=NOTICE)
        )
        connection.execute(reading.insert().values(value="high"))
    for path in ("/deposit", "/open", "/visit"):
        assert app.test_client().post(path).status_code == 200
