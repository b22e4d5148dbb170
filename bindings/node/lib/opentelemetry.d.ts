import type { MeterProvider } from '@opentelemetry/api'
import type { Client } from './index.js'

/**
 * Exports the stats of a client to OpenTelemetry, by group of locks.
 *
 * From then on, a lock that you acquire in an active span carries that span's trace, and the span
 * links to the previous holder's trace.
 */
export function instrument(client: Client, options?: { meterProvider?: MeterProvider }): void
