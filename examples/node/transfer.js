// Usage: node transfer.js SOURCE TARGET AMOUNT [--ordered]
import { randomUUID } from 'node:crypto'
import pg from 'pg'

const [source, target, amount, ordered] = process.argv.slice(2)
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
const client = await pool.connect()
try {
  const changes = [[source, -amount], [target, +amount]]
  if (ordered) changes.sort(([a], [b]) => a.localeCompare(b))
  await client.query('BEGIN')
  for (const change of changes) {
    await client.query('UPDATE account SET balance = balance + $2 WHERE name = $1', change)
  }
  const entry = [randomUUID(), source, target, amount, new Date()]
  await client.query('INSERT INTO ledger VALUES ($1, $2, $3, $4, $5)', entry)
  await client.query('COMMIT')
  console.log(`moved ${amount} from ${source} to ${target}`)
} catch (error) {
  await client.query('ROLLBACK')
  console.error(error.message)
  process.exitCode = 1
} finally {
  client.release()
  await pool.end()
}
