import assert from "node:assert/strict";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { mock } from "node:test";
import { RowlockError, assertHolds, assertNoViolation, assertViolated, check } from "../index.js";
import { long, test } from "./support.cjs";

const cwd = new URL("../../../examples/", import.meta.url);
const hasVirtualTime = process.platform === "linux";
const claim = {
  cwd,
  command: ["node", "drivers/claim.js"],
  setup: "drivers/schema.sql",
  never: "SELECT id FROM job WHERE runs > 1",
  faults: "none",
};
const locked = { ...claim, command: "node drivers/claim.js --lock" };

test("CommonJS gets the same functions", () => {
  assert.equal(createRequire(import.meta.url)("..").assertHolds, assertHolds);
});

test("a race fails assertHolds with the counterexample", async () => {
  const error = await assertHolds(claim).catch((error) => error);
  assert.match(error.message, /^expected holds, found violated: never/);
  assert.match(error.message, /--> drivers\/claim\.js:10\n[^]*UPDATE job.*\n.*\^\^\^ act: updates 1 row/);
  const [, report] = error.message.match(/\nHTML report: (.*)\n/);
  assert.ok(existsSync(report));
  rmSync(dirname(report), { recursive: true });
});

test("a failure is saved, tried first, and replayed", async () => {
  const directory = mkdtempSync(join(tmpdir(), "regressions-"));
  const options = { ...claim, html: join(directory, "report.html"), env: { ROWLOCK_REGRESSIONS: directory } };
  // The program ignores its last argument, which stands for a new temporary directory in each run.
  const withPath = (suffix) => [...claim.command, join(tmpdir(), `data-${suffix}`)];
  const { message } = await assertHolds({ ...options, command: withPath("aB3dE5") }).catch((error) => error);
  options.command = withPath("Zy9xW7");
  assert.doesNotMatch(message, / -v shows/);
  assert.match(message, / --test-name-pattern='\^a failure is saved, tried first, and replayed\$' \S*helper/);
  await assert.rejects(assertNoViolation(options), /its order still fails/);
  const [, file] = message.match(/\nreplay it: ROWLOCK_REPLAY='?(.*\.schedule)/);
  const { report } = await check({ ...options, env: { ROWLOCK_REPLAY: file } });
  assert.match(report, /only the saved order was run/);
  rmSync(directory, { recursive: true });
});

test("its fix holds", async () => {
  const result = await assertHolds(locked);
  assert.equal(result.verdict, "holds");
  assert.match(result.report, /\nscope: /);
  assert.ok(result.programRuns > 0 && result.counts.states > 0);
  assert.equal(result.htmlReport, undefined);
});

test("on SQLite, a claim needs BEGIN IMMEDIATE", { skip: !hasVirtualTime && "needs the supervisor" }, async () => {
  const program = `
import os, sqlite3, sys
db = sqlite3.connect(os.environ["DATABASE_PATH"])
if "--lock" in sys.argv:
    db.execute("BEGIN IMMEDIATE")
for job in db.execute("SELECT id FROM job WHERE runs = 0").fetchall():
    db.execute("UPDATE job SET runs = runs + 1 WHERE id = ?", job)
db.commit()`;
  const options = {
    on: "sqlite",
    rows: "CREATE TABLE job (id int PRIMARY KEY, runs int); INSERT INTO job VALUES (1, 0)",
    never: claim.never,
  };
  const { htmlReport } = await assertViolated({ ...options, command: ["python3", "-c", program] });
  rmSync(dirname(htmlReport), { recursive: true });
  await assertHolds({ ...options, command: ["python3", "-c", program, "--lock"] });
});

test("an inconclusive verdict fails both assertions", async () => {
  const limited = { ...locked, options: ["--max-states=1"] };
  await assert.rejects(assertHolds(limited), { message: /^expected holds, found incomplete/ });
  await assert.rejects(assertViolated(limited), { message: /^expected a violation, found incomplete/ });
});

test("a worker that never exits passes, but does not hold", hasVirtualTime ? long : { skip: "needs virtual time" }, async () => {
  const worker = {
    cwd,
    command: ["node", "polling/worker.js", "--fence"],
    setup: "polling/schema.sql",
    enqueue: "INSERT INTO job (id) VALUES ({n})",
    handled: "job {n} acknowledged",
    // The worker reports a job after it has acknowledged it, so a crash would lose that event.
    faults: "delay",
    budget: 4000,
    seed: 2,
  };
  const write = mock.method(process.stderr, "write", () => true);
  const result = await assertNoViolation(worker).finally(() => write.mock.restore());
  assert.match(write.mock.calls.at(-1).arguments[0], /\nscope: .*; more in the result's `scope` and `notes`/);
  assert.ok(result.scope && !result.report.includes(result.scope));
  assert.ok(result.notes.some((note) => !result.report.includes(note)));
  assert.equal(result.verdict, "no-violation");
  assert.match(result.claim, /^no violation: .*\nfault +a job is handled/);
  assert.ok(result.live.jobs > 0);
  await assert.rejects(assertHolds(worker), { message: /found no-violation\n.*assertNoViolation/ });
});

test("a repeated job is reported with its story", hasVirtualTime ? long : { skip: "needs virtual time" }, async () => {
  const { report } = await assertViolated({
    cwd,
    command: ["node", "polling/worker.js"],
    setup: "polling/schema.sql",
    enqueue: "INSERT INTO job (id) VALUES ({n})",
    atMostOnce: "job {n} acknowledged",
    faults: "delay",
  });
  assert.match(report, /\nWhat happened to job \d[^]*worker\.js:\d+ [^]*\nExpired lease\n/);
});

test("requests race on a server", async () => {
  const options = {
    cwd,
    command: ["node", "scan/express/app.js"],
    setup: new URL("scan/express/schema.sql", cwd),
    rows: "INSERT INTO account (email) VALUES ('eve@example.com')",
    requests: { method: "POST", path: "/accounts/1/deposits", body: { amount: 5 } },
    headers: { Accept: "application/json" },
    guarantees: ["no race"],
  };
  const result = await assertViolated(options, "no race");
  assert.match(result.report, /lost update/i);
  assert.equal(result.kind, "lost");
  rmSync(dirname(result.htmlReport), { recursive: true });
});

test("the command accepts every option, and an invalid setup is an error", async () => {
  const options = {
    ...claim,
    ...{ setupCommand: "true", rows: ["NOT SQL"], count: 3, mayFail: true, allowNetwork: true },
    ...{ allowServices: ["localhost:1"], trustServices: "localhost:2", atEnd: "SELECT 1", ignore: "job.runs" },
    ...{ neverReports: "a", atMostOnce: "b", atLeastOnce: "c", guarantees: ["no race", "no leak"] },
    ...{ requests: [{ method: "GET", path: "/" }], singleServer: true, faults: "crash,drop,kill", maxDelay: 2 },
    ...{ isolation: "repeatable read", on: "sim:postgres", confirm: true, html: undefined },
    ...{ failOn: "violated", updateBaseline: false, seed: 2, maxTime: 86_400, pooler: 2, budget: "unlimited" },
  };
  await assert.rejects(check(options), (error) => error instanceof RowlockError && /NOT SQL/.test(error.message));
});

test("a misspelled option is not ignored", async () => {
  await assert.rejects(check({ ...claim, at_end: "SELECT 1" }), { message: "there is no option at_end" });
  const requests = { method: "GET", path: "/", headers: {} };
  await assert.rejects(check({ ...claim, requests }), { message: /has no key headers/ });
});

test("a failure to start does not quote the arguments", async () => {
  const error = await check({ ...claim, cwd: "missing", on: "postgres://u:secret@h/d" }).catch((error) => error);
  assert.ok(error instanceof RowlockError);
  assert.doesNotMatch(JSON.stringify(error, Object.getOwnPropertyNames(error)), /secret/);
});
