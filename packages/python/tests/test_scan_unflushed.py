"""The writes that a scan expects from changes that are still in a session of SQLAlchemy."""

from unittest import mock

import pytest
from sqlalchemy import Column, ForeignKey, Integer, Table, create_engine, event, inspect, orm

from rowlock._scan import sqlalchemy as adapter
from rowlock._scan.sqlalchemy import _outline


def test_the_verbs_for_a_changed_relationship_are_those_of_its_flush():
    base = orm.declarative_base()

    class Member(base):
        __tablename__ = "member"
        id = Column(Integer, primary_key=True)
        club_id = Column(ForeignKey("club.id"))

    keys = Column("club_id", ForeignKey("club.id")), Column("member_id", ForeignKey("member.id"))

    class Club(base):
        __tablename__ = "club"
        id = Column(Integer, primary_key=True)
        members = orm.relationship(Member)
        guests = orm.relationship(Member, secondary=Table("guest", base.metadata, *keys))

    engine, sent = create_engine("sqlite://"), []
    base.metadata.create_all(engine)
    event.listen(engine, "before_cursor_execute", lambda *arguments: sent.append(arguments[2]))
    with orm.Session(engine) as session:
        club, member = Club(), Member()
        session.add(club)
        session.flush()
        members, guests = club.members, club.guests
        for change in (members.append, guests.append, guests.remove, members.remove):
            change(member)
            [expected] = _outline(session, inspect(club))
            session.flush()
            assert sent[-1].startswith(expected)
    engine.dispose()
    base.registry.dispose()


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("has_fork", [False, True])
def test_only_the_changes_of_a_call_are_left_to_its_caller(monkeypatch, is_async, has_fork):
    base = orm.declarative_base()

    class Member(base):
        __tablename__ = "member"
        id = Column(Integer, primary_key=True)

    engine = create_engine("sqlite://")
    of_test, of_call = orm.Session(engine), orm.Session(engine)
    monkeypatch.setattr(adapter, "_sessions", lambda: [of_test, of_call])
    monkeypatch.setattr(adapter, "_async_proxy", lambda _: is_async)
    call = mock.Mock(is_job=False, statements=[], hints={}, needs_state=lambda _: False)
    call.fork = has_fork
    database = adapter._Adapter()

    of_test.add(Member())
    database.defers(call)
    database.record_deferred_writes(call)
    assert (call.statements, call.skip.called, call.hints) == ([], False, {})

    of_call.add(Member())
    database.record_deferred_writes(call)
    assert (call.statements, call.skip.called) == (["INSERT INTO member"], is_async)
    assert ("leaves_commit" in call.hints) == has_fork
    base.registry.dispose()
