import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { app, db } from './app.js'

after(() => app.close())

test('a deposit is added to the balance, and logged once', async () => {
  const log = []
  app.addHook('onResponse', async ({ method }) => log.push(method))
  await db.query("INSERT INTO account (email, balance) VALUES ('ada@example.com', 100)")
  const response = await app.inject({ method: 'POST', url: '/accounts/1/deposits', payload: { amount: '12.50' } })
  assert.deepEqual(response.json(), { balance: '112.50' })
  assert.deepEqual(log, ['POST'])
})
