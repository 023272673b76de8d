// Like claim.py.
const { Client } = require("pg");

/**
 * @param {number} statements
 * @param {boolean} hasRace
 */
async function claim(statements, hasRace) {
  const db = new Client({ connectionString: process.env.DATABASE_URL });
  await db.connect();
  await db.query("BEGIN");
  for (let number = 0; number < statements; number++) {
    await db.query("SELECT amount FROM setting WHERE id = $1", [number + 1]);
  }
  const [job] = (await db.query("SELECT id FROM job WHERE runs = 0")).rows;
  if (job) {
    const guard = hasRace ? "" : " AND runs = 0";
    await db.query(`UPDATE job SET runs = runs + 1 WHERE id = $1${guard}`, [job.id]);
  }
  await db.query("COMMIT");
  await db.end();
}

claim(Number(process.argv[2]), process.argv[3] === "1");
