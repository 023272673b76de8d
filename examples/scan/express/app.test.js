// Ordinary tests, which send one request at a time.
import assert from 'node:assert/strict'
import { after, beforeEach, test } from 'node:test'
import request from 'supertest'
import { pool as db, server } from './app.js'

const [ada, bob] = [1, 2]

async function post(path, body = {}) {
  const response = await request(server).post(path).send(body)
  return response.status
}

async function balances() {
  const { rows } = await db.query('SELECT balance FROM account ORDER BY id')
  return rows.map((row) => row.balance)
}

beforeEach(async () => {
  await db.query('TRUNCATE account, concert RESTART IDENTITY CASCADE')
  await db.query("INSERT INTO account (email, balance) VALUES ('ada@example.com', 100), ('bob@example.com', 100)")
})

after(() => server.close(() => db.end()))

test('an address can be used only once', async () => {
  assert.equal(await post('/accounts', { email: 'eve@example.com' }), 201)
  assert.equal(await post('/accounts', { email: 'eve@example.com' }), 409)
})

test('a deposit is added to the balance', async () => {
  assert.equal(await post(`/accounts/${ada}/deposits`, { amount: '12.50' }), 200)
  assert.deepEqual(await balances(), ['112.50', '100.00'])
})

test('money can be sent back and forth', async () => {
  assert.equal(await post('/transfers', { source: ada, target: bob, amount: '30.00' }), 204)
  assert.equal(await post('/transfers', { source: bob, target: ada, amount: '10.00' }), 204)
  assert.deepEqual(await balances(), ['80.00', '120.00'])
})

test('the second buyer of the last seat is refused', async () => {
  await db.query('INSERT INTO concert (seats) VALUES (1)')
  assert.equal(await post('/concerts/1/bookings', { accountId: ada }), 201)
  assert.equal(await post('/concerts/1/bookings', { accountId: bob }), 409)
})

test('a payment is refunded only once', async () => {
  const { rows } = await db.query('INSERT INTO payment (account_id, amount) VALUES ($1, 25) RETURNING id', [ada])
  assert.equal(await post(`/payments/${rows[0].id}/refund`), 200)
  assert.equal(await post(`/payments/${rows[0].id}/refund`), 409)
  assert.deepEqual(await balances(), ['125.00', '100.00'])
})
