// Migrates with TypeORM, compares the schema with the entities, and runs a withdrawal.
import assert from "node:assert/strict";
import { DataSource, EntitySchema, TableColumn } from "typeorm";

const url = process.env.DATABASE_URL;
const type = url.startsWith("mysql:") ? "mysql" : "postgres";
const money = { type: "decimal", precision: 12, scale: 2 };

const Account = new EntitySchema({
  name: "account",
  columns: {
    id: { type: Number, primary: true, generated: true },
    owner: { type: String, length: 100, unique: true },
    balance: money,
    updatedAt: { type: Date, updateDate: true },
  },
});
const Entry = new EntitySchema({
  name: "entry",
  columns: {
    id: { type: "uuid", primary: true, generated: "uuid" },
    kind: { type: "enum", enum: ["credit", "debit"], default: "credit" },
    amount: money,
    createdAt: { type: Date, createDate: true },
  },
  relations: { account: { type: "many-to-one", target: "account", onDelete: "CASCADE" } },
});

class AddNote1700000000000 {
  up = (runner) =>
    runner.addColumn("entry", new TableColumn({ name: "note", type: "text", isNullable: true }));
  down = (runner) => runner.dropColumn("entry", "note");
}

const db = new DataSource({ type, url, entities: [Account, Entry], migrations: [AddNote1700000000000] });
await db.initialize();
const pending = async () => (await db.driver.createSchemaBuilder().log()).upQueries;
await db.synchronize();
await db.runMigrations();
assert.equal((await pending()).length, 1);
await db.undoLastMigration();
assert.deepEqual(await pending(), []);

await db.manager.save(Account, { owner: "ann", balance: "100.00" });
const entry = await db.transaction(async (tx) => {
  const lock = { mode: "pessimistic_write" };
  const account = await tx.findOne(Account, { where: { owner: "ann" }, lock });
  await tx.decrement(Account, { id: account.id }, "balance", "12.34");
  return tx.save(Entry, { account, kind: "debit", amount: "12.34" });
});

const found = await db.manager.findOne(Entry, { where: { id: entry.id }, relations: { account: true } });
assert.deepEqual([found.kind, found.account.balance], ["debit", "87.66"]);
assert.deepEqual(found.createdAt, entry.createdAt);
assert.equal(await db.manager.sum(Entry, "amount"), 12.34);
await assert.rejects(db.manager.insert(Account, { owner: "ann", balance: "0" }), /duplicate/i);
await db.manager.delete(Account, found.account.id);
assert.equal(await db.manager.count(Entry), 0);
await db.destroy();
