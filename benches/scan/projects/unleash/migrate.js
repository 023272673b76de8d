// Applies Unleash's migrations to the database in DATABASE_URL.
const { createConfig } = require("unleash-server/dist/lib/create-config");
const { migrateDb } = require("unleash-server/dist/migrator");

migrateDb(createConfig({})).then(() => process.exit(0));
