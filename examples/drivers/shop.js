// Buys a product, as shop.py does. Usage: node shop.js pg|mysql2 stock|budget [--fix]
import { randomUUID } from 'node:crypto'

const [driver, mode] = process.argv.slice(2)
const fix = process.argv.includes('--fix')

// `run` resolves to the first row, the row count and the generated key.
const drivers = {
  async pg() {
    const { default: pg } = await import('pg')
    const client = new pg.Client(process.env.DATABASE_URL)
    await client.connect()
    const run = async (sql, args = []) => {
      let number = 0
      const text = sql.replaceAll('?', () => `$${++number}`) + (/^INSERT/.test(sql) ? ' RETURNING id' : '')
      const { rows, rowCount } = await client.query(text, args)
      return { row: rows[0], count: rowCount, key: rows[0]?.id }
    }
    return { run, end: () => client.end() }
  },
  async mysql2() {
    const { default: mysql } = await import('mysql2/promise')
    const connection = await mysql.createConnection(process.env.DATABASE_URL)
    const run = async (sql, args) => {
      const [result] = await (args ? connection.execute(sql, args) : connection.query(sql))
      return { row: result[0], count: result.affectedRows, key: result.insertId }
    }
    return { run, end: () => connection.end() }
  },
}
const { run, end } = await drivers[driver]()

async function purchase(amount) {
  const sql = 'INSERT INTO purchase (token, amount, state, details) VALUES (?, ?, ?, ?)'
  const { key } = await run(sql, [randomUUID(), amount, 'paid', JSON.stringify({ items: [1] })])
  await run('INSERT INTO receipt (purchase_id) VALUES (?)', [key])
}

const select = 'SELECT price, stock FROM product WHERE id = ?'
if (mode === 'stock') {
  const { row } = await run(select, [1])
  const take = `UPDATE product SET stock = stock - 1 WHERE id = ?${fix ? ' AND stock > 0' : ''}`
  if (row.stock > 0 && (await run(take, [1])).count) await purchase(row.price)
} else {
  await run('BEGIN')
  const { row } = await run(select + (fix ? ' FOR UPDATE' : ''), [1])
  const { total } = (await run('SELECT sum(amount) AS total FROM purchase')).row
  if (Number(total) + Number(row.price) <= 30) await purchase(row.price)
  await run('COMMIT')
}
await end()
