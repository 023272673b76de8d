import { writeSync } from 'node:fs'
import { PgBoss } from 'pg-boss'

const boss = new PgBoss(process.env.DATABASE_URL)
boss.on('error', console.error)
await boss.start()
await boss.work('work', async ([job]) => {
  writeSync(Number(process.env.ROWLOCK_EVENT_FD), `job ${job.data.number} handled\n`)
})
