// Runs graphile-worker with a handler that takes 3 s. With --setup, creates the library's tables.
const { appendFileSync } = require('node:fs')
const { setTimeout: sleep } = require('node:timers/promises')
const { run, runMigrations } = require('graphile-worker')

async function handle({ number }) {
  await sleep(3000)
  appendFileSync(process.env.ROWLOCK_EVENT_FILE, `job ${number} handled\n`)
}

async function main() {
  const connectionString = process.env.DATABASE_URL
  if (process.argv.includes('--setup')) {
    await runMigrations({ connectionString })
  } else {
    const runner = await run({ connectionString, taskList: { handle } })
    await runner.promise
  }
}

main()
