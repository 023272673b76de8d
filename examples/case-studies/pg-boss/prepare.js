// Runs the library's migrations, and sends as many jobs as the argument says.
import { PgBoss } from 'pg-boss'

const boss = await new PgBoss(process.env.DATABASE_URL).start()
await boss.createQueue('work')
for (let number = 1; number <= Number(process.argv[2]); number++) {
  await boss.send('work', { number })
}
await boss.stop()
