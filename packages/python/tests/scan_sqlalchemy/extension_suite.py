"""Tables that need extensions on PostgreSQL, in a transaction that `pg_dump` cannot see."""

import sqlalchemy as sa
from counters import database_url
from flask import Flask
from sqlalchemy.orm import Session


class Citext(sa.types.UserDefinedType):
    cache_ok = True

    def get_col_spec(self):
        return "CITEXT"


engine = sa.create_engine(database_url(), poolclass=sa.pool.StaticPool)
connection = engine.connect()
member = sa.Table(
    "member",
    sa.MetaData(),
    sa.Column("email", sa.Text().with_variant(Citext(), "postgresql"), primary_key=True),
    sa.Column("name", sa.Text),
    sa.Column("visits", sa.Integer),
    sa.Index("by_name", "name", postgresql_using="gin", postgresql_ops={"name": "gin_trgm_ops"}),
)
app = Flask(__name__)


@app.post("/visit")
def visit():
    with Session(connection) as session:
        visits = session.scalar(sa.select(member.c.visits))
        session.execute(member.update().values(visits=visits + 1))
        session.commit()
    return ""


def test_visit():
    with connection.begin() as transaction:
        if engine.name == "postgresql":
            connection.exec_driver_sql("CREATE EXTENSION citext; CREATE EXTENSION pg_trgm")
        member.create(connection)
        connection.execute(member.insert().values(email="a@example.com", visits=0))
        assert app.test_client().post("/visit").status_code == 200
        transaction.rollback()
