// Steps through HTML reports in headless Chromium.
"use strict";

const assert = require("node:assert/strict");
const { readFileSync, statSync, writeFileSync } = require("node:fs");
const path = require("node:path");
const { after, afterEach, before } = require("node:test");
const { test } = require("../../packages/npm/tests/support.cjs");
const { directory, launch, report, rowlock } = require("./support");

let browser, page;
const problems = [];

before(async () => {
  browser = await launch();
  page = await browser.newPage();
  // The time limit of the test is the only one.
  page.setDefaultTimeout(0);
  page.on("console", (message) => problems.push(`console: ${message.text()}`));
  page.on("pageerror", (error) => problems.push(`exception: ${error.message}`));
  page.on("request", (request) => {
    const isReport = request.isNavigationRequest() && request.url().startsWith("file:");
    if (!isReport) problems.push(`request: ${request.url()}`);
  });
});
afterEach(() => assert.deepEqual(problems.splice(0), []));
after(() => browser.close());

/** Opens a step by its link, with all lists, folds and tuple headers shown. */
async function open(url, run, step) {
  await page.goto("about:blank");
  await page.goto(`${url}#run=${run}&step=${step}`);
  await page.$$eval("details", (all) => all.forEach((details) => (details.open = true)));
  await checkOptions();
}

const checkOptions = () => page.$$eval(".option input:not(:checked)", (all) => all.forEach((box) => box.click()));

/** Returns the text of the visible elements that match a selector. */
function texts(selector) {
  return page.$$eval(selector, (all) =>
    all.filter((element) => element.checkVisibility()).map((element) => element.innerText.replace(/\s+/g, " ").trim()),
  );
}

/** Returns the visible locks as lines such as "A, row, account (0,1), For Share, true". */
async function shownLocks() {
  const locks = await page.$$eval(".locks li", (all) =>
    all
      .filter((item) => item.checkVisibility())
      .flatMap((item) =>
        [...item.closest("tr").querySelectorAll("code")].map((object) => ({
          session: item.querySelector(".who").innerText,
          kind: item.closest("tr").querySelector(".kind").innerText,
          object: object.innerText,
          mode: item.querySelector("span").innerText,
          granted: item.closest("td").cellIndex === 1,
        })),
      ),
  );
  const owner = (id) => locks.find((l) => l.kind === "transactionid" && l.object === id && l.granted).session;
  return locks
    .filter(({ kind }) => kind !== "METADATA" && kind !== "IMPLICIT") // `data_locks` lists neither.
    .map((l) => [l.session, l.kind, l.kind === "transactionid" ? owner(l.object) : l.object, l.mode, l.granted].join(", "))
    .sort();
}

/**
 * Returns the locks after each action of a file's pinned schedule, in the form of `shownLocks`.
 * They come from SQL queries on the engine's `pg_locks`, `pgrowlocks` or `data_locks`, which share
 * no code with the report.
 */
function engineLocks(file) {
  const output = rowlock("replay", file, "--on", "sim", "--format", "json", "--steps");
  const [replay, ...events] = output.trim().split("\n").map(JSON.parse);
  assert.equal(replay.verdict, "confirmed");
  const threads = [];
  const session = (thread) => "AB"[threads.includes(thread) ? threads.indexOf(thread) : threads.push(thread) - 1];
  return events
    .filter(({ event }) => event === "observe")
    .map(({ outcome }) => [...outcome.matchAll(/\((.*?(?:true|false))\)/g)])
    .map((rows) => rows.map(([, row]) => row.replace(/^\d+/, session)).sort());
}

/**
 * Steps through the counterexample and the pinned schedule of a file with the keyboard, and compares
 * the locks at each step with the engine's. Returns the report's URL. `closingLock` is the request
 * with which the last step closes a cycle on InnoDB. That step shows the locks before the rollback.
 */
async function stepThrough(name, closingLock) {
  const file = path.join(__dirname, name);
  const { url } = report("check", file);
  const expected = engineLocks(file);
  // The counterexample stops at the violation, before the sessions that it unblocks resume. The
  // pinned schedule has a query after each action.
  const runs = [expected.slice(0, -1), expected.flatMap((locks) => [locks, locks])];
  if (closingLock) runs[1].splice(-2, 1, [...expected.at(-2), closingLock].sort());
  for (const [index, steps] of runs.entries()) {
    await open(url, index + 1, 0);
    assert.deepEqual(await shownLocks(), []);
    for (const [at, locks] of steps.entries()) {
      await page.keyboard.press("ArrowRight");
      assert.deepEqual(await shownLocks(), locks, `run ${index + 1}, step ${at + 1}`);
    }
    await page.waitForURL(`${url}#run=${index + 1}&step=${steps.length}`);
  }
  return url;
}

/** Asserts that the current page needs no horizontal scrolling on a phone, and runs `more` at that width. */
async function assertFitsPhone(more) {
  const desktop = page.viewportSize();
  await page.setViewportSize({ width: 375, height: 700 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 375);
  await more?.();
  await page.setViewportSize(desktop);
}

test("a lost update", async () => {
  const url = await stepThrough("lost-update.toml");
  await open(url, 1, 5);
  assert.deepEqual(await texts(".tables mark"), ["120"]);
  assert.match((await texts(".tables .outgoing"))[0], /^1 Ada 100 outgoing \(0,1\) \d+ \d+ B No Key Update$/);
  assert.match((await texts(".explanation"))[0], /A read account in step 2, before B updated the account row with id = 1 in step 5/);
  assert.deepEqual((await texts(".cycle abbr")).sort(), ["rw", "ww"]);
  await page.getByRole("checkbox", { name: "Show tuple headers" }).uncheck();
  assert.deepEqual(await texts(".tables th"), ["id", "owner", "balance", "version"]);
  assert.deepEqual(await texts(".tables .outgoing"), ["1 Ada 100 outgoing"]);
  await assertFitsPhone();
});

test("a three-way deadlock", async () => {
  const url = await stepThrough("three-way-deadlock.toml");
  await page.goto(`${url}#run=1`);
  await page.reload();
  assert.match((await texts("output"))[0], /^Step 9 of/);
  const graph = page.locator(".wait-for svg:visible");
  const edges = (await graph.getAttribute("aria-label")).split("; ").sort();
  assert.deepEqual(edges, ["A waits for B", "B waits for C", "C waits for A"]);
  assert.equal(await graph.locator(".edge.failed").count(), 3);
  assert.equal(await page.locator('[data-step="9"] .blocked:visible').count(), 3);
  await assertFitsPhone();
});

test("an InnoDB gap-lock deadlock", async () => {
  const url = await stepThrough("gap-lock-deadlock.toml", "A, RECORD, seat.PRIMARY 20, X,GAP,INSERT_INTENTION, false");
  await open(url, 1, 5);
  // As in `performance_schema.data_locks` on MySQL 9.7.4.
  assert.deepEqual(await shownLocks(), [
    "A, RECORD, seat.PRIMARY 20, X,GAP, true",
    "A, TABLE, seat, IX, true",
    "B, RECORD, seat.PRIMARY 20, X,GAP, true",
    "B, RECORD, seat.PRIMARY 20, X,GAP,INSERT_INTENTION, false",
    "B, TABLE, seat, IX, true",
  ]);
  const cells = await texts(".index :is(th, td)");
  assert.deepEqual(cells, [
    ...["", "gap", "10", "gap", "20", "gap", "30", "gap", "+∞"],
    ...["A X,GAP", "", "", "held", "", "", "", "", ""],
    ...["B X,GAP", "", "", "held", "", "", "", "", ""],
    ...["B X,GAP,INSERT_INTENTION", "", "", "waits", "", "", "", "", ""],
  ]);
  await assertFitsPhone();
});

test("the overview, the controls and the themes", async () => {
  const { url } = report("check", "examples/double-claim.toml", "--confirm");
  await page.goto(`${url}#cases`);
  assert.equal((await texts(".case")).length, 2);
  await assertFitsPhone();
  await page.click("a.open");
  await page.waitForSelector(".run:visible");
  await checkOptions();
  assert.match((await texts(".results dt")).join(), /^Simulator,SQLite [\d.]+ ✓ agrees$/);
  const assertStep = async (step) => assert.deepEqual(await texts("output"), [`Step ${step} of 4`]);
  await assertStep(4);
  await page.getByLabel("Previous step").click();
  await assertStep(3);
  await page.getByRole("slider").fill("1");
  await assertStep(1);
  await page.click('[data-step="2"] .event');
  await page.waitForURL(/step=2$/);
  await page.reload();
  await assertStep(2);

  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await page.click("#theme");
  assert.notEqual(await background(), light);
});

test("an InnoDB deadlock opens on its cycle", async () => {
  await page.goto(`${report("check", path.join(__dirname, "gap-lock-deadlock.toml")).url}#run=1`);
  assert.equal(await page.locator(".wait-for .edge.failed:visible").count(), 2);
});

test("steps that are not part of the violation are folded", async () => {
  const { url, output } = report("check", path.join(__dirname, "greeting.toml"), "--format", "json", "--steps");
  const lines = output.trim().split("\n");
  const events = lines.map(JSON.parse).filter(({ event }) => event);
  const all = events.map((_, at) => at + 1);
  const relevant = all.filter((number) => events[number - 1].matters);
  assert.ok(relevant.length >= 3 && relevant[0] > 2, `${relevant}`);
  const shown = async (tab = page) => (await tab.locator(".timeline th a:visible").allInnerTexts()).map(Number);
  const assertStep = async (step) => assert.deepEqual(await texts("output"), [`Step ${step} of ${all.length}`]);

  await page.goto(url);
  assert.deepEqual(await shown(), relevant);
  assert.deepEqual(await texts(".timeline thead .who"), ["customer-1/1", "customer-2/1"]);
  const counts = (await texts(".fold")).map((text) => parseInt(text));
  assert.equal(counts.reduce((a, b) => a + b), all.length - relevant.length);
  assert.deepEqual(await texts(".tuple"), []);
  await assertFitsPhone();
  for (const step of relevant.toReversed()) {
    await assertStep(step);
    await page.keyboard.press("ArrowLeft");
  }
  await assertStep(0);
  await page.waitForURL(/step=0$/);

  const greeting = all.slice(0, relevant[0] - 1);
  const fold = page.locator(".fold button").first();
  await fold.press("Enter");
  assert.deepEqual(await shown(), [...greeting, ...relevant]);
  await fold.press("Space");
  assert.deepEqual(await shown(), relevant);
  await page.getByLabel(`Show all ${all.length} steps`).check();
  assert.deepEqual(await shown(), all);
  assert.equal((await texts(".timeline thead .who")).length, 4);
  await page.getByLabel(`Show all ${all.length} steps`).uncheck();
  assert.deepEqual(await shown(), relevant);

  // A link to a folded step opens its fold.
  await page.goto("about:blank");
  await page.goto(`${url}#run=1&step=2`);
  await assertStep(2);
  assert.deepEqual(await shown(), [...greeting, ...relevant]);

  const plain = await browser.newPage({ javaScriptEnabled: false });
  await plain.goto(url);
  assert.deepEqual(await shown(plain), all);
  assert.equal(await plain.locator(":is(.fold, .unfold, .tuple):visible").count(), 0);
  await plain.getByLabel("Show tuple headers").check();
  assert.deepEqual(await plain.locator("th.tuple:visible").allInnerTexts(), ["ctid", "xmin", "xmax"]);
  await plain.close();
});

test("the source of a program's statements", async () => {
  const { url } = report("check", path.join(__dirname, "withdraw.toml"), "--allow-programs");
  await page.goto(url);
  const lines = (await texts(".location")).map((text) => text.match(/withdraw\.js:(\d+)$/)[1]);
  assert.deepEqual(lines, ["7", "7", "8", "8"]);
  await page.locator(".event", { hasText: "SELECT balance" }).first().click();
  assert.match((await texts(".source [aria-current]")).join(), /^const .*"SELECT balance FROM wallet WHERE id = 1"\);$/);
  await page.locator(".event", { hasText: "UPDATE wallet" }).first().click();
  assert.match((await texts(".source [aria-current]")).join(), /^await client.query\("UPDATE wallet .*amount\]\);$/);
  assert.ok((await texts(".source li")).includes("async function withdraw(client, amount) {"));

  const [innermost, caller] = await texts(".call");
  assert.match(innermost, /withdraw\.js:8 in withdraw$/);
  assert.match(caller, /^called from \S*withdraw\.js:14 in main$/);
  await page.locator(".call:visible").nth(1).press("Enter");
  assert.equal((await texts(".source [aria-current]"))[1], "await withdraw(client, 30);");
  await assertFitsPhone();
  await page.keyboard.press("Home");
  assert.deepEqual(await texts(".source"), []);
});

test("the findings of a scan, and the view in which one opens", async () => {
  const traffic = `for (const path of ["/buy", "/sign-up"]) await fetch(process.env.BASE_URL + path, { method: "POST" })`;
  const options = ["--real-server", "auto", "--fixes", "always"];
  const service = ["--setup", "reports/browser/shop.sql", "--server", "node reports/browser/shop.js"];
  const { file, url } = report("scan", ...options, ...service, "--", "node", "--input-type=module", "-e", traffic);
  assert.ok(!readFileSync(file, "utf8").includes("k3y-that"));
  await page.goto(url);
  assert.deepEqual(await texts(".findings h2"), ["Errors (2)"]);
  assert.deepEqual(await texts(".findings .routes"), ["POST /buy", "POST /sign-up"]);
  const [lostUpdate, errorPage] = await texts(".findings dl");
  assert.match(lostUpdate, /fix lock .* ✓ checked$/);
  assert.match(errorPage, /advice handle the duplicate key.* \(not checked\)$/);
  const lines = async (selector) => (await texts(selector)).map((text) => text.match(/shop\.js:(\d+)/)[1]);
  assert.deepEqual(await lines(".findings .place"), ["10", "11", "16", "18"]);
  await assertFitsPhone();

  await page.getByRole("link", { name: "product.stock is 9 instead of 8" }).click();
  await page.waitForSelector(".run:visible");
  assert.deepEqual(await lines(".blamed .place"), ["10", "11"]);
  const [check, act] = await texts(".blamed [aria-current]");
  assert.match(check, /SELECT stock/);
  assert.match(act, /UPDATE product/);
  assert.match((await texts(".step pre")).join(), /^SELECT stock/);
  assert.deepEqual(await texts(".wrong-rows mark"), ["9", "8"]);
  const tops = () => page.locator(".blamed:visible").evaluateAll((all) => all.map((each) => each.offsetTop));
  const [left, right] = await tops();
  assert.equal(left, right);
  await assertFitsPhone(async () => {
    const [upper, lower] = await tops();
    assert.ok(upper < lower);
  });
});

test("the filter of the overview", async () => {
  const files = ["examples/double-claim.toml", "reports/browser/lost-update.toml", "reports/browser/gap-lock-deadlock.toml"];
  await page.goto(report("check", ...files).url);
  const filter = async (text, status) => {
    await page.getByLabel("Filter by text").fill(text);
    await page.getByLabel("Filter by status").selectOption(status);
    return [await texts(".file h2"), await texts(".case > .badge"), await texts("#filter [role=status]")];
  };
  assert.deepEqual(await filter("", "PASS"), [[files[0]], ["PASS"], ["1 of 4 cases"]]);
  // The words are in the title of the file and in the database of the case.
  assert.deepEqual(await filter("MySQL insert", ""), [[files[2]], ["KNOWN"], ["1 of 4 cases"]]);
  assert.deepEqual(await filter("mysql", "PASS"), [[], [], ["0 of 4 cases"]]);
  await assertFitsPhone();
  assert.equal((await filter("", ""))[1].length, 4);
});

/** Writes a scenario in which one process runs the statements and violates a property at the end. */
function scenario(name, setup, statements, query) {
  const file = path.join(directory, "scenario.toml");
  const quote = JSON.stringify;
  const steps = statements.map((sql) => `{ sql = ${quote(sql)} }`);
  const lines = [
    `title = ${quote(name)}`,
    `databases = ["postgres"]`,
    `setup = ${quote(setup)}`,
    `process = [{ name = "p", step = [${steps}] }]`,
    `at_end = [{ name = ${quote(name)}, sql = ${quote(query)} }]`,
  ];
  writeFileSync(file, lines.join("\n"));
  return file;
}

test("markup in names, statements and values stays text", async () => {
  const markup = `"></script><script>alert(1)</script><img src=x onerror=alert(2)>`;
  const table = `"<script>"`;
  const setup = `CREATE TABLE ${table} ("<img src=x>" text)`;
  const statements = [`INSERT INTO ${table} VALUES ('${markup}') RETURNING *`];
  const { url } = report("check", scenario(markup, setup, statements, `SELECT * FROM ${table}`));
  await open(url, 1, 1);
  assert.deepEqual(await texts(".tables mark"), [markup]);
  assert.deepEqual(await texts(".tables caption"), ["<script>"]);
  assert.deepEqual(await texts(".step pre"), statements);
  assert.equal(await page.locator("script, img").count(), 1);
});

test("a report of 30 steps is under 300 KB", async () => {
  const setup = `CREATE TABLE item (id int PRIMARY KEY, name text, stock int);
    INSERT INTO item SELECT n, 'item number ' || n, 0 FROM generate_series(1, 50) n`;
  // Updates of single rows leave room for the whole table. Updates of all rows do not.
  for (const bulkUpdates of [0, 6]) {
    const update = (_, n) => `UPDATE item SET stock = stock + 1${n < bulkUpdates ? "" : ` WHERE id = ${n}`}`;
    const statements = ["BEGIN", ...Array.from({ length: 28 }, update), "COMMIT"];
    const { file, url } = report("check", scenario("size", setup, statements, "SELECT 1"));
    assert.ok(statSync(file).size < 300_000, `${statSync(file).size} bytes`);
    await open(url, 1, 2);
    assert.deepEqual(await texts("output"), ["Step 2 of 30"]);
    // Every row is either shown or counted.
    const shown = (await texts(".tables :is(.live, .outgoing)")).length;
    const omitted = (await texts(".tables td.muted")).join().match(/(\d+) more rows/)?.[1] ?? 0;
    assert.equal(shown + Number(omitted), 50);
  }
});
