"""An application that leaves the choice of a tenant's row to a policy of row-level security."""

import sqlalchemy as sa
from counters import database_url
from flask import Flask
from sqlalchemy.orm import Session

SCHEMA = """
CREATE ROLE web;
CREATE ROLE auditor;
CREATE TABLE account (tenant text PRIMARY KEY, visits int);
INSERT INTO account VALUES ('ours', 0), ('theirs', 0);
GRANT ALL ON account TO web;
ALTER TABLE account ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON account TO web USING (current_setting('app.tenant') IN (tenant, 'all'));
CREATE POLICY everything ON account TO auditor USING (true);
"""

# The scan reads both rows, but the request must see only one of them.
OPTIONS = {"options": "-c role=web -c app.tenant=all"}
engine = sa.create_engine(database_url(), connect_args=OPTIONS, poolclass=sa.pool.NullPool)
app = Flask(__name__)


@app.post("/visit")
def visit():
    with Session(engine) as session:
        session.execute(sa.text("SET LOCAL app.tenant = 'ours'"))
        visits = session.execute(sa.text("SELECT visits FROM account")).scalar_one()
        session.execute(sa.text("UPDATE account SET visits = :n"), {"n": visits + 1})
        session.commit()
    return ""


def test_visit():
    with sa.create_engine(database_url()).begin() as owner:
        owner.exec_driver_sql(SCHEMA)
    assert app.test_client().post("/visit").status_code == 200
    with sa.create_engine(database_url()).begin() as owner:
        owner.exec_driver_sql("DROP TABLE account; DROP ROLE web, auditor")
