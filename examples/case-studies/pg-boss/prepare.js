// Runs the library's migrations, and sends as many jobs as the argument says.
import { start } from './boss.js'

const boss = await start({ migrate: true })
await boss.createQueue('work', { expireInSeconds: 30 })
for (let number = 1; number <= Number(process.argv[2]); number++) {
  await boss.send('work', { number })
}
await boss.stop()
