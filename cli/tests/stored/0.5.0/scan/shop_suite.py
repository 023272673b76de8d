"""An application that can sell its last item twice, and its test."""

from flask import Flask
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from sqlalchemy.pool import StaticPool


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "item"
    id: Mapped[int] = mapped_column(primary_key=True)
    stock: Mapped[int]


engine = create_engine("sqlite://", poolclass=StaticPool)
app = Flask(__name__)


@app.post("/orders")
def order() -> tuple[str, int]:
    with Session(engine) as session, session.begin():
        item = session.get_one(Item, 1)
        if item.stock == 0:
            return "sold out", 409
        item.stock -= 1
    return "ordered", 201


def test_order() -> None:
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Item(id=1, stock=1))
    assert app.test_client().post("/orders").status_code == 201
