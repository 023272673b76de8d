// Handlers on Express, with a pool whose idle connections have timers.

const express = require('express');
const { Pool } = require('pg');

const SERIALIZATION_FAILURE = '40001';
const DEADLOCK = '40P01';

const app = express();
const pool = new Pool({ connectionString: process.env.DATABASE_URL });

async function transaction(work, isolation = 'READ COMMITTED') {
  const db = await pool.connect();
  try {
    await db.query(`BEGIN ISOLATION LEVEL ${isolation}`);
    const result = await work(db);
    await db.query('COMMIT');
    return result;
  } catch (error) {
    await db.query('ROLLBACK');
    throw error;
  } finally {
    db.release();
  }
}

// Returns the status of the response.
async function retryAfter(code, work) {
  for (let attempt = 0; attempt < 2; attempt++) {
    try {
      await work();
      return 200;
    } catch (error) {
      if (error.code !== code) throw error;
    }
  }
  return 503;
}

async function withdraw(db, lockingClause = '') {
  const { rows } = await db.query(`SELECT balance FROM account WHERE id = 1 ${lockingClause}`);
  const balance = rows[0].balance - 10;
  await db.query('UPDATE account SET balance = $1 WHERE id = 1', [balance]);
  return { balance };
}

app.post('/for-update', async (request, response) => {
  response.json(await transaction((db) => withdraw(db, 'FOR UPDATE')));
});

app.post('/try-lock', async (request, response) => {
  const body = await transaction(async (db) => {
    const { rows } = await db.query('SELECT pg_try_advisory_xact_lock(1) AS locked');
    return rows[0].locked ? withdraw(db) : { skipped: true };
  });
  response.json(body);
});

app.post('/skip-locked', async (request, response) => {
  const job = await transaction(async (db) => {
    const { rows } = await db.query(
      "SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
    );
    await db.query("UPDATE job SET state = 'running' WHERE id = $1", [rows[0].id]);
    return rows[0];
  });
  response.json(job);
});

app.post('/retry', async (request, response) => {
  const work = () => transaction(withdraw, 'REPEATABLE READ');
  response.sendStatus(await retryAfter(SERIALIZATION_FAILURE, work));
});

function transfer(from, to, amount) {
  const move = async (db) => {
    await db.query('UPDATE account SET balance = balance - $1 WHERE id = $2', [amount, from]);
    await db.query('UPDATE account SET balance = balance + $1 WHERE id = $2', [amount, to]);
  };
  return async (request, response) => {
    response.sendStatus(await retryAfter(DEADLOCK, () => transaction(move)));
  };
}

app.post('/lend', transfer(1, 2, 30));
app.post('/repay', transfer(2, 1, 10));

app.post('/verify-code', async (request, response) => {
  const { rows } = await pool.query('SELECT used FROM login_code WHERE id = 1');
  if (rows[0].used) return response.status(403).json({ valid: false });
  await pool.query('UPDATE login_code SET used = true WHERE id = 1');
  response.json({ valid: true });
});

app.post('/flush-outbox', async (request, response) => {
  const { rows } = await pool.query('SELECT id FROM outbox WHERE NOT sent');
  for (const { id } of rows) {
    await pool.query('UPDATE outbox SET attempts = attempts + 1, sent = true WHERE id = $1', [id]);
  }
  response.sendStatus(204);
});

app.listen(process.env.PORT, '127.0.0.1');
