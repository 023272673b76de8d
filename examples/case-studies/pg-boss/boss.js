import { PgBoss } from 'pg-boss'

// The README gives the reason for each setting.
export async function start(options) {
  const boss = new PgBoss({
    connectionString: process.env.DATABASE_URL,
    migrate: false,
    monitorVacuum: false,
    queueCacheIntervalSeconds: 3600,
    registerInstance: false,
    reindex: false,
    schedule: false,
    supervise: false,
    ...options,
  })
  return boss.start()
}
