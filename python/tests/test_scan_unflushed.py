"""The writes that a scan expects from changes that are still in a session of SQLAlchemy."""

from sqlalchemy import Column, ForeignKey, Integer, Table, create_engine, event, inspect, orm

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
