"""A box office with five races. With FIXED=1 in the environment, it has none."""

import os
import uuid
from datetime import datetime, timezone
from decimal import Decimal
from typing import Annotated

from fastapi import Body, Depends, FastAPI, HTTPException
from models import Account, Booking, Concert, Payment, PaymentStatus, SessionLocal
from sqlalchemy import func, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

FIXED = os.environ.get("FIXED") == "1"

app = FastAPI()


def get_db():
    with SessionLocal() as db:
        yield db


Db = Annotated[Session, Depends(get_db)]
Amount = Annotated[Decimal, Body(embed=True, gt=0)]
AccountId = Annotated[int, Body(embed=True)]


def get_or_404(db, model, key):
    row = db.get(model, key, with_for_update=FIXED or None)
    if row is None:
        raise HTTPException(404)
    return row


@app.post("/accounts", status_code=201)
def sign_up(db: Db, email: Annotated[str, Body(embed=True)]):
    if db.scalar(select(Account).filter_by(email=email)):  # Race: unique violation
        raise HTTPException(409, "This address is taken")
    account = Account(email=email)
    db.add(account)
    try:
        db.commit()
    except IntegrityError if FIXED else ():
        raise HTTPException(409, "This address is taken") from None
    return {"id": account.id}


@app.post("/accounts/{account_id}/deposits")
def deposit(db: Db, account_id: int, amount: Amount):
    account = get_or_404(db, Account, account_id)  # Race: lost update
    account.balance += amount
    db.commit()
    return {"balance": account.balance}


@app.post("/transfers", status_code=204)
def transfer(db: Db, source: AccountId, target: AccountId, amount: Amount):
    changes = [(source, -amount), (target, amount)]
    for account_id, change in sorted(changes) if FIXED else changes:
        covered = update(Account).where(Account.id == account_id, Account.balance + change >= 0)
        result = db.execute(covered.values(balance=Account.balance + change))  # Race: deadlock
        if result.rowcount == 0:
            raise HTTPException(409, "No such account, or not enough money")
    db.commit()


@app.post("/concerts/{concert_id}/bookings", status_code=201)
def book(db: Db, concert_id: int, account_id: AccountId):
    concert = get_or_404(db, Concert, concert_id)
    booked = select(func.count()).where(Booking.concert_id == concert_id)
    if db.scalar(booked) >= concert.seats:  # Race: limit exceeded
        raise HTTPException(409, "Sold out")
    booking = Booking(concert_id=concert_id, account_id=account_id)
    db.add(booking)
    try:
        db.commit()
    except IntegrityError:
        raise HTTPException(409, "One seat per customer") from None
    return {"id": booking.id}


@app.post("/payments/{payment_id}/refund")
def refund(db: Db, payment_id: uuid.UUID):
    payment = get_or_404(db, Payment, payment_id)  # Race: double refund
    if payment.status is PaymentStatus.REFUNDED:
        raise HTTPException(409, "Already refunded")
    payer = update(Account).where(Account.id == payment.account_id)
    db.execute(payer.values(balance=Account.balance + payment.amount))
    payment.status = PaymentStatus.REFUNDED
    payment.refunded_at = datetime.now(timezone.utc)
    db.commit()
    return {"status": payment.status}
