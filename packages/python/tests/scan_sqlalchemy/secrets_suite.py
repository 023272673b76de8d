"""An application that handles many kinds of secret. Each contains ``Zq9``."""

import os

import sqlalchemy as sa
from flask import Flask, request

engine = sa.create_engine("sqlite://", poolclass=sa.pool.StaticPool)
tenant = sa.Table(
    "tenant",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("calls", sa.Integer),
    *(sa.Column(name, sa.Text) for name in ("idempotency_key", "passwordHash", "reset_token")),
    *(sa.Column(f"note{number}", sa.Text) for number in range(3)),
)
tenant.create(engine)
app = Flask(__name__)
app.config["SIGNING_SECRET"] = "Zq9-setting"


def generate_token():
    """Returns a value that no request and no initial row has, and that reports truncate."""
    return "Zq9-" + "long" * 30


@app.post(f"/{os.environ['HOOK_TOKEN']}/<token>")
def count(token):
    seen = [token, app.config["SIGNING_SECRET"], os.environ["LATE_API_KEY"], request.args["sig"]]
    sent = [request.headers["X-Api-Key"], request.authorization.password, request.cookies["visit"]]
    notes = {"note1": " ".join(seen), "note2": " ".join([*sent, request.json["user"]["csrfToken"]])}
    with engine.begin() as connection:
        row = connection.execute(tenant.select().where(tenant.c.reset_token != "Zq9-bound")).one()
        update = tenant.update().values(calls=row.calls + 1, **notes)
        connection.execute(update.values(reset_token=generate_token()))
    return ""


def test_count(monkeypatch, pytestconfig):
    monkeypatch.setenv("LATE_API_KEY", "Zq9'late\"<&>")
    option = pytestconfig.getoption("provider_key")
    row = {"id": 1, "calls": 0, "idempotency_key": "order-77-visible", "reset_token": "Zq9-column"}
    with engine.begin() as connection:
        note = f"{option} {os.environ['STRIPE_SECRET_KEY']} postgres://app:Zq9-url@db/app"
        connection.execute(tenant.insert().values(**row, passwordHash="Zq9-hash", note0=note))
    response = app.test_client(use_cookies=False).post(
        f"/{os.environ['HOOK_TOKEN']}/Zq9-parameter?sig=Zq9-query",
        headers={"X-Api-Key": "Zq9-header", "Cookie": "visit=Zq9-cookie"},
        auth=("eve", "Zq9-basic"),
        json={"user": {"csrfToken": "Zq9-field"}},
    )
    assert response.status_code == 200


def pytest_addoption(parser):
    parser.addoption("--provider-key")
