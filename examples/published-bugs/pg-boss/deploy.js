// Usage: node deploy.js setup|worker|upgrade
// The upgrade starts the version in UPGRADE_TO, which migrates the schema that 12.20.0 is using.
const role = process.argv[2]
const { PgBoss } = await import(`pg-boss-${role === 'upgrade' ? process.env.UPGRADE_TO : '12.20.0'}`)

const connectionString = process.env.DATABASE_URL
const boss = new PgBoss({ connectionString, migrate: role !== 'worker', supervise: false, schedule: false })
await boss.start()
if (role === 'setup') {
  await boss.createQueue('mail')
  await boss.send('mail', {})
}
if (role === 'worker') {
  for (const { id } of await boss.fetch('mail')) await boss.complete('mail', id)
}
await boss.stop({ graceful: false })
