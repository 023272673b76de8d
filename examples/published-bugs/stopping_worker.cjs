// Runs pg-boss with a handler that takes 3 s, and stops it on SIGTERM.
// With --setup, creates the queue. With --enqueue, adds a job for each line of its input.
const { appendFileSync } = require('node:fs')
const { createInterface } = require('node:readline')
const { setTimeout: sleep } = require('node:timers/promises')
const PgBoss = require('pg-boss')

const isProducer = process.argv.includes('--enqueue')
// The producer leaves the maintenance to the workers. Version 10 has renamed these options.
const withoutMaintenance = { noSupervisor: true, noScheduling: true, supervise: false, schedule: false }
const boss = new PgBoss({ connectionString: process.env.DATABASE_URL, ...(isProducer && withoutMaintenance) })
boss.on('error', console.error)

async function handle(jobs) {
  // Version 9 passes one job, and version 10 passes an array of one job.
  const [job] = [jobs].flat()
  await sleep(3000)
  appendFileSync(process.env.ROWLOCK_EVENT_FILE, `job ${job.data.number} handled\n`)
}

async function stop() {
  await boss.stop()
  process.exit(0)
}

async function main() {
  await boss.start()
  if (process.argv.includes('--setup')) {
    // Version 9 has no such method, because its queues need not be created.
    await boss.createQueue?.('work')
    await stop()
  } else if (isProducer) {
    for await (const number of createInterface({ input: process.stdin })) {
      await boss.send('work', { number })
    }
    await stop()
  } else {
    process.on('SIGTERM', stop)
    await boss.work('work', handle)
  }
}

main()
