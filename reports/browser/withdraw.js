// A program with a lost update. The test of the source view refers to its lines.
"use strict";

const { Client } = require("pg");

async function withdraw(client, amount) {
  const { rows } = await client.query("SELECT balance FROM wallet WHERE id = 1");
  await client.query("UPDATE wallet SET balance = $1 WHERE id = 1", [rows[0].balance - amount]);
}

async function main() {
  const client = new Client({ connectionString: process.env.DATABASE_URL });
  await client.connect();
  await withdraw(client, 30);
  await client.end();
}

main();
