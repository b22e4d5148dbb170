// The reader's own work, which a test can watch and hold up. services.py is the other side.

import { appendFileSync, existsSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'

globalThis.report = (event) => appendFileSync('events', `${event} ${process.pid}\n`)

globalThis.work = async () => {
  report('begin')
  while (!existsSync('proceed')) await sleep(10)
  report('end')
}
