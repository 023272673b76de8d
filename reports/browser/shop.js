// A service with a lost update and an error page. The test of a scan refers to its lines.
"use strict";

const { createServer } = require("node:http");
const { Pool } = require("pg");

const pool = new Pool({ connectionString: process.env.DATABASE_URL });

async function buy() {
  const { rows } = await pool.query("SELECT stock FROM product WHERE id = 1");
  await pool.query("UPDATE product SET stock = $1 WHERE id = 1", [rows[0].stock - 1]);
  return 200;
}

async function signUp() {
  const { rowCount } = await pool.query("SELECT 1 FROM customer WHERE name = 'ada'");
  if (rowCount > 0) return 409;
  await pool.query("INSERT INTO customer VALUES ('ada')");
  return 201;
}

createServer(async (request, response) => {
  const handler = request.url === "/buy" ? buy : signUp;
  response.statusCode = await handler().catch(() => 500);
  response.end();
}).listen(process.env.PORT);
