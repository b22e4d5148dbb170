import type { MeterProvider } from '@opentelemetry/api'
import type { Client } from './index.js'

/**
 * Exports the stats of a client to OpenTelemetry, by group of locks.
 *
 * From then on, each lock that you acquire in an active span carries the trace of that span. The
 * span links to the trace that held the lock before.
 */
export function instrument(client: Client, options?: { meterProvider?: MeterProvider }): void
