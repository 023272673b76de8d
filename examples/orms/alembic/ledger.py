"""Migrates with Alembic, compares the schema with the models, and runs a withdrawal."""

import os
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from uuid import UUID, uuid4

import sqlalchemy as sa
from alembic import command
from alembic.config import Config
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship


class Base(DeclarativeBase):
    type_annotation_map = {Decimal: sa.Numeric(12, 2), datetime: sa.DateTime(timezone=True)}


class Account(Base):
    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    owner: Mapped[str] = mapped_column(sa.String(100), unique=True, index=True)
    balance: Mapped[Decimal]


class Entry(Base):
    __tablename__ = "entry"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    account_id: Mapped[int] = mapped_column(sa.ForeignKey("account.id", ondelete="CASCADE"))
    account: Mapped[Account] = relationship()
    kind: Mapped[str] = mapped_column(sa.Enum("credit", "debit", name="kind"))
    amount: Mapped[Decimal]
    created_at: Mapped[datetime] = mapped_column(server_default=sa.func.now())


url = sa.make_url(os.environ["DATABASE_URL"])
driver = "mysql+pymysql" if url.drivername == "mysql" else "postgresql+psycopg"
engine = sa.create_engine(url.set(drivername=driver))
config = Config(attributes={"engine": engine, "metadata": Base.metadata})
config.set_main_option("script_location", str(Path(__file__).with_name("migrations")))
command.upgrade(config, "head")
command.check(config)

with Session(engine) as session:
    session.add(Account(owner="ann", balance=Decimal("100.00")))
    session.commit()
    account = session.scalars(sa.select(Account).filter_by(owner="ann").with_for_update()).one()
    account.balance -= Decimal("12.34")
    entry = Entry(account=account, kind="debit", amount=Decimal("12.34"))
    session.add(entry)
    session.commit()

    query = sa.select(Entry.id, Entry.kind, Account.balance).join(Account)
    found = session.execute(query.where(Entry.created_at <= sa.func.now())).one()
    assert found == (entry.id, "debit", Decimal("87.66")), found
    assert session.scalar(sa.select(sa.func.sum(Entry.amount))) == Decimal("12.34")
    session.execute(sa.delete(Account))
    assert session.scalar(sa.select(sa.func.count(Entry.id))) == 0
    session.commit()

command.downgrade(config, "base")
assert sa.inspect(engine).get_table_names() == ["alembic_version"]
