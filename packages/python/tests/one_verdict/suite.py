"""Ordinary tests, whose requests the plugin records."""

import pytest
from sqlalchemy_app import account, app, counter, engine, metadata, wallet


@pytest.mark.parametrize("path", ["/checked-version", "/redeem", "/withdraw", "/take-number"])
def test_request(path):
    metadata.create_all(engine)
    with engine.begin() as db:
        db.execute(account.insert().values(id=1, balance=100, version=0))
        db.execute(counter.insert().values(id=1, value=40))
        db.execute(wallet.insert().values(id=1, balance=100))
    assert app.test_client().post(path).status_code < 300
    metadata.drop_all(engine)
