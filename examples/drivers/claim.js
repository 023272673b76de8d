// Claims one job. Usage: node claim.js [--lock]
import pg from 'pg'

const lock = process.argv.includes('--lock') ? 'FOR UPDATE SKIP LOCKED' : ''
const client = new pg.Client(process.env.DATABASE_URL)
await client.connect()
await client.query('BEGIN')
const ready = await client.query(`SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1 ${lock}`)
for (const { id } of ready.rows) {
  await client.query("UPDATE job SET state = 'running', runs = runs + 1 WHERE id = $1", [id])
}
await client.query('COMMIT')
await client.end()
