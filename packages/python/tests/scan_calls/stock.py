"""An application with SQLAlchemy, whose tests replace its engines."""

import flask
from sqlalchemy import Column, Integer, select
from sqlalchemy.orm import declarative_base, object_session, scoped_session, sessionmaker

Base = declarative_base()
app = flask.Flask(__name__)
sessions = sessionmaker()
current = scoped_session(sessions)
async_sessions = None


class Item(Base):
    __tablename__ = "item"
    id = Column(Integer, primary_key=True)
    count = Column(Integer)

    def add(self):
        self.count += 1

    def remove(self):
        self.count -= 1

    def add_locked(self):
        object_session(self).refresh(self, with_for_update=True)
        self.count += 2

    def add_stale(self):
        self.count += 3
        object_session(self).commit()


@app.cli.command("restock")
def restock():
    with sessions.begin() as session:
        session.get(Item, 1).count += 5


def take(session):
    session.get(Item, 1).count -= 1
    session.commit()


def take_and_flush():
    current.get(Item, 1).count -= 1
    current.flush()


def take_without_flush():
    current.get(Item, 1).count -= 1


def take_locked():
    session = sessions()
    session.get(Item, 1, with_for_update=True).remove()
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


async def double(item):
    item.count *= 2
