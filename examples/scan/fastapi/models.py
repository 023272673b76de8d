"""The tables of a box office."""

import enum
import os
import uuid
from datetime import datetime
from decimal import Decimal

from sqlalchemy import DateTime, ForeignKey, Numeric, String, UniqueConstraint, create_engine, func
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

engine = create_engine(os.environ.get("DATABASE_URL", "postgresql+psycopg:///box_office"))
SessionLocal = sessionmaker(engine, expire_on_commit=False)


class Base(DeclarativeBase):
    type_annotation_map = {
        Decimal: Numeric(12, 2),
        datetime: DateTime(timezone=True),
        str: String(200),
    }


class Account(Base):
    __tablename__ = "account"

    id: Mapped[int] = mapped_column(primary_key=True)
    email: Mapped[str] = mapped_column(unique=True)
    balance: Mapped[Decimal] = mapped_column(default=0)
    created_at: Mapped[datetime] = mapped_column(server_default=func.now())


class Concert(Base):
    __tablename__ = "concert"

    id: Mapped[int] = mapped_column(primary_key=True)
    seats: Mapped[int]


class Booking(Base):
    __tablename__ = "booking"
    __table_args__ = (UniqueConstraint("concert_id", "account_id"),)

    id: Mapped[int] = mapped_column(primary_key=True)
    concert_id: Mapped[int] = mapped_column(ForeignKey("concert.id"))
    account_id: Mapped[int] = mapped_column(ForeignKey("account.id"))


class PaymentStatus(enum.Enum):
    PAID = "paid"
    REFUNDED = "refunded"


class Payment(Base):
    __tablename__ = "payment"

    id: Mapped[uuid.UUID] = mapped_column(primary_key=True, default=uuid.uuid4)
    account_id: Mapped[int] = mapped_column(ForeignKey("account.id"))
    amount: Mapped[Decimal]
    status: Mapped[PaymentStatus] = mapped_column(default=PaymentStatus.PAID)
    refunded_at: Mapped[datetime | None]
