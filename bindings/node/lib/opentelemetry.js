'use strict'

// Metrics and traces for OpenTelemetry. See opentelemetry.d.ts next to this file.

const { metrics, trace } = require('@opentelemetry/api')
const native = require('./native.js')
const check = require('./arguments.js')
const { version } = require('../package.json')
const { setTracing } = require('./tracing.js')

const SECONDS = { unit: 's', advice: { explicitBucketBoundaries: native.buckets() } }

function instrument(client, options) {
  const { meterProvider = metrics } = check.options(options, { meterProvider: (given) => given })
  setTracing({ active, link })
  const meter = meterProvider.getMeter('fencelock', version)
  const wait = new HistogramExporter(meter.createHistogram('fencelock.wait_time', SECONDS))
  const use = new HistogramExporter(meter.createHistogram('fencelock.use_time', SECONDS))
  const pending = meter.createObservableUpDownCounter('fencelock.pending_requests')
  const leases = meter.createObservableUpDownCounter('fencelock.leases')
  const age = meter.createObservableGauge('fencelock.oldest_lease_age', { unit: 's' })
  const lost = meter.createObservableCounter('fencelock.lost')
  const failures = meter.createObservableCounter('fencelock.renewal.failures')
  const unprotected = meter.createObservableUpDownCounter('fencelock.unprotected')
  const paused = meter.createObservableCounter('fencelock.paused_time', { unit: 's' })
  const observe = (result) => {
    const groups = client.stats()
    for (const stats of groups.slice(0, 1)) {
      for (const [protection, isOff] of Object.entries(stats.unprotected)) {
        result.observe(unprotected, Number(isOff), { protection })
      }
      result.observe(paused, stats.pausedTimeMs / 1000)
    }
    for (const stats of groups) {
      const { group } = stats
      // Each collection calls this function first, so it includes these records.
      for (const [outcome, time] of Object.entries(stats.waitTime)) {
        wait.record(time, { group, outcome })
      }
      use.record(stats.useTime, { group })
      result.observe(pending, stats.waiting, { group })
      result.observe(leases, stats.held, { group })
      result.observe(age, stats.oldestLeaseAgeMs / 1000, { group })
      result.observe(lost, stats.expired, { group, reason: 'expired' })
      result.observe(lost, stats.revoked, { group, reason: 'revoked' })
      result.observe(failures, stats.renewalFailures, { group })
    }
  }
  const observables = [pending, leases, age, lost, failures, unprotected, paused]
  meter.addBatchObservableCallback(observe, observables)
}

/**
 * Copies a histogram of the core. Each new sample gets its bucket's average duration.
 */
class HistogramExporter {
  #histogram
  #exported = new Map()

  constructor(histogram) {
    this.#histogram = histogram
  }

  record({ buckets }, labels) {
    const key = JSON.stringify(labels)
    const before = this.#exported.get(key)
    this.#exported.set(key, buckets)
    for (const [index, { count, sumMs }] of buckets.entries()) {
      const newCount = count - (before?.[index].count ?? 0)
      const seconds = (sumMs - (before?.[index].sumMs ?? 0)) / newCount / 1000
      for (let left = newCount; left > 0; left -= 1) this.#histogram.record(seconds, labels)
    }
  }
}

/** Returns the active span in the format of the header `traceparent`. */
function active() {
  const span = trace.getActiveSpan()?.spanContext()
  if (span === undefined) return undefined
  const flags = span.traceFlags.toString(16).padStart(2, '0')
  return `00-${span.traceId}-${span.spanId}-${flags}`
}

function link(traceparent) {
  const [, traceId, spanId, flags] = traceparent.split('-')
  const context = { traceId, spanId, traceFlags: Number.parseInt(flags, 16), isRemote: true }
  trace.getActiveSpan()?.addLink({ context })
}

module.exports = { instrument }
