"""Ordinary tests, which send one request at a time to an SQLite database in memory."""

import pytest
from app import app, get_db
from fastapi.testclient import TestClient
from models import Account, Base, Concert, Payment
from sqlalchemy import StaticPool, create_engine
from sqlalchemy.orm import sessionmaker

engine = create_engine("sqlite://", connect_args={"check_same_thread": False}, poolclass=StaticPool)
TestSession = sessionmaker(engine, expire_on_commit=False)


def get_test_db():
    with TestSession() as db:
        yield db


@pytest.fixture
def client():
    Base.metadata.create_all(engine)
    app.dependency_overrides[get_db] = get_test_db
    with TestClient(app) as client:
        yield client
    Base.metadata.drop_all(engine)


def create(row):
    with TestSession.begin() as db:
        db.add(row)
    return row.id


def balance(account_id):
    with TestSession() as db:
        return db.get(Account, account_id).balance


@pytest.fixture
def ann(client):
    return create(Account(email="ann@example.com", balance=100))


@pytest.fixture
def bob(client):
    return create(Account(email="bob@example.com", balance=100))


def test_an_address_signs_up_once(client):
    assert client.post("/accounts", json={"email": "eve@example.com"}).status_code == 201
    assert client.post("/accounts", json={"email": "eve@example.com"}).status_code == 409


def test_a_deposit_raises_the_balance(client, ann):
    response = client.post(f"/accounts/{ann}/deposits", json={"amount": "12.50"})
    assert response.json() == {"balance": 112.5}


def test_money_moves_in_both_directions(client, ann, bob):
    client.post("/transfers", json={"source": ann, "target": bob, "amount": 30})
    client.post("/transfers", json={"source": bob, "target": ann, "amount": 10})
    assert (balance(ann), balance(bob)) == (80, 120)


def test_the_second_buyer_of_the_last_seat_is_refused(client, ann, bob):
    bookings = f"/concerts/{create(Concert(seats=1))}/bookings"
    assert client.post(bookings, json={"account_id": ann}).status_code == 201
    assert client.post(bookings, json={"account_id": bob}).status_code == 409


def test_a_payment_is_refunded_once(client, ann):
    refund = f"/payments/{create(Payment(account_id=ann, amount=25))}/refund"
    assert client.post(refund).status_code == 200
    assert client.post(refund).status_code == 409
    assert balance(ann) == 125
