// Runs the library's migrations, and sends a job.
import { PgBoss } from 'pg-boss'

const boss = await new PgBoss(process.env.DATABASE_URL).start()
await boss.createQueue('work')
await boss.send('work', { number: 1 })
await boss.stop()
