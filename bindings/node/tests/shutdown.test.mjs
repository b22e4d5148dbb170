// The handler of TERM in deploy.md lets a queue's worker end, without losing a job.

import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { connect } from '../index.mjs'
import { Program, ROOT, SLOW, serverUrl, test, uniqueName } from './support.mjs'

const [, HANDLER] = /^```js\n(.*?)^```$/ms.exec(
  readFileSync(join(ROOT, 'core/docs/deploy.md'), 'utf8'),
)

// As in BullMQ, `close` ends the fetching and waits for the running job. A job waits for a line.
const WORKER = `
import { once } from 'node:events'
import { Redis } from 'ioredis'
const [url, name] = process.argv.slice(1)
const [client, redis] = [await fencelock.connect(url), new Redis(url)]
let isClosing = false
async function fetchJobs() {
  while (!isClosing) {
    if (!(await redis.blpop(name, 0.1))) continue
    await client.lock(name, { ttl: 600_000 }).using(async () => {
      console.log('working')
      await once(process.stdin, 'data')
    })
  }
}
const fetching = fetchJobs()
const worker = {
  async close() {
    isClosing = true
    await fetching
  },
}
${HANDLER}
process.on('SIGTERM', () => console.log('stopping'))
console.log('ready')
`

async function start(t) {
  const [url, name] = [serverUrl('redis'), uniqueName()]
  const [redis, rival] = [new Redis(url), await connect(url)]
  t.after(() => Promise.all([redis.del(name), redis.quit(), rival.close()]))
  const worker = new Program(t, WORKER, url, name)
  assert.equal(await worker.line(), 'ready')
  return { worker, redis, name, state: async () => (await rival.inspect(name)).state }
}

const OPTIONS = { skip: SLOW, timeout: 30_000 }

test('g13 after TERM an idle worker ends', OPTIONS, async (t) => {
  const { worker } = await start(t)
  worker.process.kill('SIGTERM')
  await worker.end()
})

test('g13 after TERM a worker finishes its job, and leaves the next one', OPTIONS, async (t) => {
  const { worker, redis, name, state } = await start(t)
  await redis.rpush(name, 'first', 'second')
  assert.equal(await worker.line(), 'working')
  worker.process.kill('SIGTERM')
  assert.equal(await worker.line(), 'stopping')
  assert.equal(await state(), 'held')
  worker.process.stdin.write('\n')
  await worker.ended
  assert.deepEqual(await redis.lrange(name, 0, -1), ['second'])
  assert.equal(await state(), 'free')
  await worker.end()
})
