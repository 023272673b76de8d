// A box office with five races. With FIXED=1 in the environment, it has none.
import { randomUUID } from 'node:crypto'
import express from 'express'
import pg from 'pg'

const FIXED = process.env.FIXED === '1'

export const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
const app = express().use(express.json())

class Refusal extends Error {
  constructor(status, message) {
    super(message)
    this.status = status
  }
}

// Runs a handler in a transaction, and responds with its result.
const transactional = (status, handler) => async (request, response) => {
  const db = await pool.connect()
  try {
    await db.query('BEGIN')
    const result = await handler(db, { ...request.body, ...request.params })
    await db.query('COMMIT')
    response.status(status).json(result)
  } catch (error) {
    await db.query('ROLLBACK')
    if (!(error instanceof Refusal)) throw error
    response.status(error.status).json({ error: error.message })
  } finally {
    db.release()
  }
}

async function find(db, table, id) {
  const { rows } = await db.query(`SELECT * FROM ${table} WHERE id = $1${FIXED ? ' FOR UPDATE' : ''}`, [id])
  if (rows.length === 0) throw new Refusal(404, `No such ${table}`)
  return rows[0]
}

async function signUp(db, { email }) {
  const existing = await db.query('SELECT id FROM account WHERE email = $1', [email]) // Race: unique violation
  if (existing.rowCount > 0) throw new Refusal(409, 'This address is taken')
  const insert = `INSERT INTO account (email) VALUES ($1)${FIXED ? ' ON CONFLICT DO NOTHING' : ''} RETURNING id`
  const { rows } = await db.query(insert, [email])
  if (rows.length === 0) throw new Refusal(409, 'This address is taken')
  return rows[0]
}

async function deposit(db, { id, amount }) {
  const account = await find(db, 'account', id) // Race: lost update
  const balance = (Number(account.balance) + Number(amount)).toFixed(2)
  await db.query('UPDATE account SET balance = $2 WHERE id = $1', [id, balance])
  return { balance }
}

async function transfer(db, { source, target, amount }) {
  const changes = [[source, -amount], [target, +amount]]
  if (FIXED) changes.sort(([a], [b]) => a - b)
  const update = 'UPDATE account SET balance = balance + $2 WHERE id = $1 AND balance + $2 >= 0'
  for (const change of changes) {
    const { rowCount } = await db.query(update, change) // Race: deadlock
    if (rowCount === 0) throw new Refusal(409, 'No such account, or not enough money')
  }
}

async function book(db, { id, accountId }) {
  const concert = await find(db, 'concert', id)
  const booked = await db.query('SELECT count(*) FROM booking WHERE concert_id = $1', [id]) // Race: limit exceeded
  if (Number(booked.rows[0].count) >= concert.seats) throw new Refusal(409, 'Sold out')
  const insert = 'INSERT INTO booking VALUES ($1, $2, $3) ON CONFLICT DO NOTHING RETURNING id'
  const { rows } = await db.query(insert, [randomUUID(), id, accountId])
  if (rows.length === 0) throw new Refusal(409, 'One seat per customer')
  return rows[0]
}

async function refund(db, { id }) {
  const payment = await find(db, 'payment', id) // Race: double refund
  if (payment.status === 'refunded') throw new Refusal(409, 'Already refunded')
  const credit = 'UPDATE account SET balance = balance + $2 WHERE id = $1'
  await db.query(credit, [payment.account_id, payment.amount])
  await db.query("UPDATE payment SET status = 'refunded', refunded_at = $2 WHERE id = $1", [id, new Date()])
  return { status: 'refunded' }
}

app.post('/accounts', transactional(201, signUp))
app.post('/accounts/:id/deposits', transactional(200, deposit))
app.post('/transfers', transactional(204, transfer))
app.post('/concerts/:id/bookings', transactional(201, book))
app.post('/payments/:id/refund', transactional(200, refund))

export const server = app.listen(process.env.PORT ?? 3000)
