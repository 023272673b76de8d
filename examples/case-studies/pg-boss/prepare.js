// Runs the library's migrations, and creates a queue.
import { PgBoss } from 'pg-boss'

const boss = await new PgBoss(process.env.DATABASE_URL).start()
await boss.createQueue('work')
await boss.stop()
