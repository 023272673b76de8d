"""Races whose obvious fix is incomplete or too strict, and a flash message."""

import pytest
from flask import Flask, request
from sqlalchemy import Column, ForeignKey, Integer, String, create_engine
from sqlalchemy.orm import declarative_base, scoped_session, sessionmaker
from sqlalchemy.pool import StaticPool

Base = declarative_base()


class Reader(Base):
    __tablename__ = "reader"
    id = Column(Integer, primary_key=True)
    visits = Column(Integer, default=0)


class Address(Base):
    __tablename__ = "address"
    id = Column(Integer, primary_key=True)
    state = Column(String(9))


class Notice(Base):
    __tablename__ = "notice"
    id = Column(Integer, primary_key=True)


class Loan(Base):
    __tablename__ = "loan"
    id = Column(Integer, primary_key=True)
    reader_id = Column(ForeignKey("reader.id"))
    returned = Column(String(10))


class WebSession(Base):
    __tablename__ = "sessions"
    id = Column(Integer, primary_key=True)
    data = Column(String(9))


engine = create_engine("sqlite://", poolclass=StaticPool)
session = scoped_session(sessionmaker(engine))
app = Flask(__name__)
app.teardown_appcontext(lambda _: session.remove())


@app.post("/confirm")
def confirm():
    new = session.query(Address).filter_by(id=2, state="new").first()
    if new is None:
        return "", 404
    has_old = session.query(Address).filter(Address.id != 2).first() is not None
    session.query(Address).filter_by(id=2).update({"state": "verified"})
    if has_old:
        session.query(Address).filter_by(id=1).delete()
        session.add(Notice())
    session.commit()
    return ""


@app.post("/visit")
def visit():
    session.get(Reader, 1).visits += 1
    session.commit()
    session.get(Address, 1).state += "!"
    session.commit()
    return ""


@app.post("/borrow")
def borrow():
    if session.query(Loan).filter_by(reader_id=1, returned=None).first() is None or request.args:
        session.add(Loan(reader_id=1))
    session.commit()
    return ""


@app.get("/page")
def page():
    stored = session.get(WebSession, 1)
    message, stored.data = stored.data, "nothing"
    session.commit()
    return f"<p>{message}</p>"


@pytest.fixture
def client():
    Base.metadata.create_all(engine)
    session.add_all([Reader(id=1), Address(id=1, state="old"), Address(id=2, state="new")])
    session.add(WebSession(id=1, data="saved"))
    session.commit()
    yield app.test_client()
    Base.metadata.drop_all(engine)


def test_confirm(client):
    assert client.post("/confirm").status_code == 200


def test_visit(client):
    assert client.post("/visit").status_code == 200


def test_borrow(client):
    assert client.post("/borrow").status_code == 200


def test_borrow_beyond_the_limit(client):
    session.add(Loan(reader_id=1))
    session.commit()
    assert client.post("/borrow?force=1").status_code == 200


def test_page(client):
    assert b"saved" in client.get("/page").data
