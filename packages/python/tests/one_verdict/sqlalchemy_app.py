"""Handlers on Flask and SQLAlchemy, which the fixture and the plugin can check as well.

Each has a table of its own, so that a scan of all of them pairs none with another.
"""

import os

from flask import Flask
from sqlalchemy import Column, Integer, MetaData, Table, Text, create_engine, select

metadata = MetaData()
account = Table(
    "account",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("balance", Integer, nullable=False),
    Column("version", Integer, nullable=False),
)
counter = Table(
    "counter",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("value", Integer, nullable=False),
)
redemption = Table(
    "redemption",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("coupon", Text, nullable=False),
)
wallet = Table(
    "wallet",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("balance", Integer, nullable=False),
)

url = os.environ.get("DATABASE_URL", "sqlite://")
engine = create_engine(url.replace("postgres://", "postgresql://"))
app = Flask(__name__)


@app.post("/withdraw")
def withdraw():
    with engine.begin() as db:
        balance = db.scalar(select(wallet.c.balance).filter_by(id=1))
        db.execute(wallet.update().filter_by(id=1).values(balance=balance - 10))
    return {"withdrawn": 10}


@app.post("/checked-version")
def checked_version():
    with engine.begin() as db:
        row = db.execute(select(account).filter_by(id=1)).one()
        unchanged = account.update().filter_by(id=1, version=row.version)
        result = db.execute(unchanged.values(balance=row.balance - 10, version=row.version + 1))
    if result.rowcount == 0:
        return {"error": "try again"}, 409
    return {"withdrawn": 10}


@app.post("/redeem")
def redeem():
    with engine.begin() as db:
        if db.scalar(select(redemption.c.id).filter_by(coupon="welcome")):
            return {"error": "already redeemed"}, 409
        db.execute(redemption.insert().values(coupon="welcome"))
    return {"coupon": "welcome"}, 201


@app.post("/take-number")
def take_number():
    with engine.connect() as db:
        db.execute(counter.update().filter_by(id=1).values(value=counter.c.value + 1))
        db.commit()
        return {"number": db.scalar(select(counter.c.value).filter_by(id=1))}


def serve():
    app.run(port=int(os.environ["PORT"]))


if __name__ == "__main__":
    serve()
