"""An application with SQLAlchemy, whose tests replace its engines."""

import flask
from sqlalchemy import Column, Integer, select
from sqlalchemy.orm import declarative_base, sessionmaker

Base = declarative_base()
app = flask.Flask(__name__)
sessions = sessionmaker()
async_sessions = None


class Item(Base):
    __tablename__ = "item"
    id = Column(Integer, primary_key=True)
    count = Column(Integer)

    def add(self):
        self.count += 1


@app.cli.command("restock")
def restock():
    with sessions.begin() as session:
        session.get(Item, 1).count += 5


def take(session):
    session.get(Item, 1).count -= 1
    session.commit()


def take_locked():
    session = sessions()
    session.get(Item, 1, with_for_update=True).count -= 1
    session.commit()
    # This leaves a transaction open.
    return session.get(Item, 1, with_for_update=True).count


async def take_async():
    async with async_sessions() as session:
        (await session.scalar(select(Item))).count -= 1
        await session.commit()


async def halve(session, item):
    item.count //= 2
    await session.flush()
