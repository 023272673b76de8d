// Generates two migrations with Drizzle Kit, applies them, and runs a withdrawal.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { count, eq, sql, sum } from "drizzle-orm";

const kit = createRequire(import.meta.url)("drizzle-kit/api");
const url = process.env.DATABASE_URL;
const isMySql = url.startsWith("mysql:");
const driver = isMySql ? "drizzle-orm/mysql2" : "drizzle-orm/node-postgres";
const { drizzle } = await import(driver);
const { migrate } = await import(`${driver}/migrator`);
const core = await import(isMySql ? "drizzle-orm/mysql-core" : "drizzle-orm/pg-core");

const table = isMySql ? core.mysqlTable : core.pgTable;
const money = () => core.decimal({ precision: 12, scale: 2 }).notNull();
const kinds = ["credit", "debit"];
const kind = isMySql ? () => core.mysqlEnum(kinds) : core.pgEnum("kind", kinds);
const account = table("account", {
  id: core.serial().primaryKey(),
  owner: core.varchar({ length: 100 }).notNull().unique(),
  balance: money(),
});
const columns = () => ({
  id: (isMySql ? core.char({ length: 36 }) : core.uuid()).primaryKey(),
  accountId: core
    .bigint({ mode: "number", unsigned: true })
    .references(() => account.id, { onDelete: "cascade" }),
  kind: kind().notNull(),
  amount: money(),
});
const entry = table("entry", { ...columns(), createdAt: core.timestamp().notNull().defaultNow() }, (t) => [
  core.index("entry_created_at").on(t.createdAt),
]);
const versions = [{}, { kind, account, entry: table("entry", columns()) }, { kind, account, entry }];

// The files are those that `drizzle-kit generate` writes.
const folder = mkdtempSync(join(tmpdir(), "drizzle-"));
const snapshot = isMySql ? kit.generateMySQLDrizzleJson : kit.generateDrizzleJson;
const difference = isMySql ? kit.generateMySQLMigration : kit.generateMigration;
const entries = [1, 2].map((when) => ({ when, tag: `000${when}`, breakpoints: true }));
for (const { when, tag } of entries) {
  const statements = await difference(await snapshot(versions[when - 1]), await snapshot(versions[when]));
  writeFileSync(join(folder, `${tag}.sql`), statements.join("--> statement-breakpoint\n"));
}
mkdirSync(join(folder, "meta"));
writeFileSync(join(folder, "meta", "_journal.json"), JSON.stringify({ entries }));

const db = drizzle(url);
await migrate(db, { migrationsFolder: folder });
// The second run must find nothing to do.
await migrate(db, { migrationsFolder: folder });
rmSync(folder, { recursive: true });

const id = randomUUID();
await db.insert(account).values({ owner: "ann", balance: "100.00" });
await db.transaction(async (tx) => {
  const [ann] = await tx.select().from(account).where(eq(account.owner, "ann")).for("update");
  await tx.update(account).set({ balance: sql`${account.balance} - ${"12.34"}` }).where(eq(account.id, ann.id));
  await tx.insert(entry).values({ id, accountId: ann.id, kind: "debit", amount: "12.34" });
});

const [found] = await db.select().from(entry).innerJoin(account, eq(account.id, entry.accountId));
assert.deepEqual([found.entry.id, found.entry.kind, found.account.balance], [id, "debit", "87.66"]);
assert.ok(found.entry.createdAt.getFullYear() > 2000);
assert.deepEqual(await db.select({ total: sum(entry.amount) }).from(entry), [{ total: "12.34" }]);
await assert.rejects(db.insert(account).values({ owner: "ann", balance: "0" }), (error) =>
  /duplicate/i.test(error.cause.message),
);
await db.delete(account);
assert.deepEqual(await db.select({ entries: count() }).from(entry), [{ entries: 0 }]);
await db.$client.end();
