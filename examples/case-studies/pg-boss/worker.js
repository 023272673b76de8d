import { writeSync } from 'node:fs'
import { start } from './boss.js'

const boss = await start()
await boss.work('work', { pollingIntervalSeconds: 22 }, async ([job]) => {
  writeSync(Number(process.env.ROWLOCK_EVENT_FD), `job ${job.data.number} handled\n`)
})
