// Runs the check that the variable CHECK describes under node:test. See interfaces.py.
const path = require("node:path");
const { test } = require("node:test");
const rowlock = require("../../packages/npm");

test("claim", async () => {
  const { setup, never, html, options, statements, has_race: hasRace } = JSON.parse(process.env.CHECK ?? "");
  const command = ["node", path.join(__dirname, "claim.cjs"), String(statements), hasRace ? "1" : "0"];
  const check = { command, setup, never, html: html ?? undefined, options };
  const { verdict, counts, programRuns, report } = await rowlock.check(check);
  console.log(report);
  console.log(JSON.stringify({ type: "case", verdict, counts, program_runs: programRuns }));
});
