// The deposits of the box office, with Fastify. `node app.js` starts the server.
import { fileURLToPath } from 'node:url'
import Fastify from 'fastify'
import pg from 'pg'

export const db = new pg.Pool({ connectionString: process.env.DATABASE_URL })
export const app = Fastify().addHook('onClose', () => db.end())

app.post('/accounts/:id/deposits', async ({ params, body }) => {
  const { rows } = await db.query('SELECT balance FROM account WHERE id = $1', [params.id])
  const balance = (Number(rows[0].balance) + Number(body.amount)).toFixed(2)
  await db.query('UPDATE account SET balance = $2 WHERE id = $1', [params.id, balance])
  return { balance }
})

if (process.argv[1] === fileURLToPath(import.meta.url)) await app.listen({ port: process.env.PORT ?? 3000 })
