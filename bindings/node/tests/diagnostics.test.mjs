// Tests the errors, stats and traces of a lock.

import assert from 'node:assert/strict'
import { createRequire } from 'node:module'
import { context, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { MeterProvider, MetricReader } from '@opentelemetry/sdk-metrics'
import * as tracing from '@opentelemetry/sdk-trace'
import { connect, LockTimeoutError } from 'fencelock'
import { instrument } from 'fencelock/opentelemetry'
import { pause, SLOW, test, waitUntil as until } from './support.mjs'

async function open(t) {
  const client = await connect('memory:')
  t.after(() => client.close({ force: true }))
  return client
}

class Reader extends MetricReader {
  async onForceFlush() {}
  async onShutdown() {}
}

test('a timeout names the holder and the queue position', async (t) => {
  const client = await open(t)
  const lock = client.lock('product/123', { metadata: 'nightly report' })
  const lease = await lock.acquire()
  const next = lock.acquire()
  await until(async () => (await client.inspect('product/123')).queue.length === 1)
  const check = (ahead) => (error) => {
    assert.ok(error instanceof LockTimeoutError)
    assert.match(error.message, /held by "nightly report"/)
    assert.deepEqual([error.holder.owner, error.holder.token], [lease.owner, lease.token])
    assert.equal(error.ahead, ahead)
    return true
  }
  await assert.rejects(lock.acquire({ timeout: 100 }), check(1))
  assert.throws(() => lock.acquireSync({ timeout: 0 }), check(1))
  await lease.release()
  await (await next).release()
})

test('the stats reach OpenTelemetry', async (t) => {
  const client = await open(t)
  const reader = new Reader()
  const meterProvider = new MeterProvider({ readers: [reader] })
  meterProvider.addMetricReader?.(reader) // the oldest SDK ignores `readers`
  instrument(client, { meterProvider })
  await client.lock('orders/42').using(async () => {
    assert.equal(await client.lock('orders/42').tryAcquire(), null)
    const [stats] = client.stats()
    assert.deepEqual([stats.group, stats.held, stats.waitTime.timeout.count], ['orders', 1, 1])
    await new Promise((resolve) => setTimeout(resolve, 20))
    const before = client.stats()[0].oldestLeaseAgeMs / 1000
    const [{ metrics }] = (await reader.collect()).resourceMetrics.scopeMetrics
    const after = client.stats()[0].oldestLeaseAgeMs / 1000
    const [age] = metrics.find((m) => m.descriptor.name === 'fencelock.oldest_lease_age').dataPoints
    assert.deepEqual(age.attributes, { group: 'orders' })
    assert.ok(before > 0 && before <= age.value && age.value <= after, `${age.value}`)
  })
  // A sample that is collected twice still counts once.
  for (let round = 0; round < 2; round += 1) {
    const { resourceMetrics } = await reader.collect()
    const read = new Map(
      resourceMetrics.scopeMetrics[0].metrics.map((m) => [m.descriptor.name, m.dataPoints]),
    )
    assert.deepEqual([...read.keys()].sort(), [
      'fencelock.leases',
      'fencelock.lost',
      'fencelock.oldest_lease_age',
      'fencelock.paused_time',
      'fencelock.pending_requests',
      'fencelock.renewal.failures',
      'fencelock.unprotected',
      'fencelock.use_time',
      'fencelock.wait_time',
    ])
    const [use] = read.get('fencelock.use_time')
    assert.deepEqual([use.attributes, use.value.count], [{ group: 'orders' }, 1])
    assert.ok(use.value.sum >= 0.019 && use.value.sum < 60, use.value.sum)
    assert.equal(read.get('fencelock.leases')[0].value, 0)
    assert.equal(read.get('fencelock.oldest_lease_age')[0].value, 0)
    assert.equal(read.get('fencelock.paused_time')[0].value, 0)
    const [failover] = read.get('fencelock.unprotected')
    assert.deepEqual([failover.attributes, failover.value], [{ protection: 'failover' }, 0])
  }
})

test('a lock carries its trace, and the span of a waiter links to that of the holder', {
  skip: SLOW,
}, async (t) => {
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable())
  const TracerProvider = tracing.TracerProvider ?? tracing.BasicTracerProvider // the oldest SDK
  const tracer = new TracerProvider().getTracer('test')
  const client = await open(t)
  instrument(client)
  const lock = client.lock('a')
  const within = (name, body) =>
    tracer.startActiveSpan
      ? context.with(trace.setSpan(context.active(), tracer.startSpan(name)), body)
      : body()
  let holder
  let holding
  const held = new Promise((resolve) => {
    holding = within('holder', () =>
      lock.using(async () => {
        holder = trace.getActiveSpan()
        resolve()
        await until(async () => (await client.inspect('a')).queue.length === 1)
        await new Promise((then) => setTimeout(then, 100))
      }),
    )
  })
  await held
  await within('waiter', () =>
    lock.using(async () => {
      const waiter = trace.getActiveSpan()
      const [shown] = (await client.inspect('a')).holders
      assert.ok(shown.trace.includes(waiter.spanContext().traceId))
      if (!waiter.addLink) return // the oldest SDK
      assert.equal(waiter.links[0].context.traceId, holder.spanContext().traceId)
    }),
  )
  await holding
})

for (const method of ['spanContext', 'addLink']) {
  const skip = method === 'addLink' && SLOW
  test(`a tracer whose ${method} throws keeps no lease from its caller`, { skip }, async (t) => {
    const client = await open(t)
    instrument(client)
    const ids = { traceId: 'a'.repeat(32), spanId: 'b'.repeat(16), traceFlags: 1 }
    const broken = t.mock.fn(() => assert.fail('the tracer is broken'))
    // `import` gets another copy of the API than the `require` in fencelock.
    const { trace } = createRequire(import.meta.url)('@opentelemetry/api')
    t.mock.method(trace, 'getActiveSpan', () => ({ spanContext: () => ids, [method]: broken }))
    const lock = client.lock('a')
    const holder = await lock.acquire()
    const waiter = lock.using((lease) => lease.held)
    await until(async () => (await client.inspect('a')).queue.length === 1)
    await pause(300) // the waiter looks up the holder's trace
    await holder.release()
    assert.deepEqual([await waiter, await client.list()], [true, []])
    assert.ok(broken.mock.callCount() > 0)
  })
}
