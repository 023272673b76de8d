// A worker that polls once a second. With an argument, it makes that many polls, a millisecond
// apart, and exits.
const { setTimeout: sleep } = require("node:timers/promises");
const { Pool } = require("pg");

async function work(polls, intervalMs) {
  const pool = new Pool({ connectionString: process.env.DATABASE_URL });
  for (let poll = 0; poll < polls; poll++) {
    await pool.query("UPDATE job SET runs = runs + 1 WHERE runs = 0");
    await sleep(intervalMs);
  }
  await pool.end();
}

if (process.argv.length > 2) {
  work(Number(process.argv[2]), 1);
} else {
  work(Infinity, 1000);
}
