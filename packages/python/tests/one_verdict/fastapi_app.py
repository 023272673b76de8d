"""Handlers on FastAPI, served by uvicorn, whose event loop always has a timer."""

import os
import secrets

import psycopg
import uvicorn
from fastapi import FastAPI, HTTPException

app = FastAPI()


async def connect():
    """Returns a connection whose ``async with`` block is one transaction."""
    return await psycopg.AsyncConnection.connect(os.environ["DATABASE_URL"])


async def withdraw(db, locking_clause=""):
    cursor = await db.execute(f"SELECT balance FROM account WHERE id = 1 {locking_clause}")
    (balance,) = await cursor.fetchone()
    await db.execute("UPDATE account SET balance = %s WHERE id = 1", [balance - 10])


@app.post("/nowait")
async def nowait():
    try:
        async with await connect() as db:
            await withdraw(db, "FOR UPDATE NOWAIT")
    except psycopg.errors.LockNotAvailable:
        raise HTTPException(503, "the account is busy") from None
    return {"withdrawn": 10}


@app.post("/no-retry")
async def no_retry():
    async with await connect() as db:
        await db.set_isolation_level(psycopg.IsolationLevel.REPEATABLE_READ)
        await withdraw(db)
    return {"withdrawn": 10}


@app.post("/json-note", status_code=201)
async def json_note():
    token = secrets.token_urlsafe(24)
    async with await connect() as db:
        sql = "INSERT INTO note (edit_token) VALUES (%s) RETURNING id, public_id, created"
        cursor = await db.execute(sql, [token])
        key, public_id, created = await cursor.fetchone()
    return {"id": key, "url": f"/notes/{public_id}", "created": created, "edit_token": token}


if __name__ == "__main__":
    uvicorn.run(app, port=int(os.environ["PORT"]))
