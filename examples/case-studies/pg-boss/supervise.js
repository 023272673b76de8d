// Runs the library's maintenance once, after the jobs of the first two polls have expired.
import { setTimeout } from 'node:timers/promises'
import { start } from './boss.js'

await setTimeout(55_000)
const boss = await start()
await boss.supervise()
await boss.stop()
