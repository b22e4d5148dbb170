'use strict'

// The caller of a lock: a task and its trace.

const { AsyncLocalStorage } = require('node:async_hooks')
const { threadId } = require('node:worker_threads')

/**
 * The id of the task that an asynchronous context belongs to. Each worker has its own ids.
 */
const currentTask = new AsyncLocalStorage()
let lastTaskId = threadId * 2 ** 32

/** Access to traces. opentelemetry.js replaces this. */
let tracing = { active: () => undefined, link: () => {} }

/**
 * Returns the task id and the trace of a call. A blocking call outside a task belongs to the
 * thread, which has the id 0.
 */
function caller(blocks) {
  return [currentTask.getStore() ?? (blocks ? 0 : undefined), tracing.active()]
}

/** Runs `work` as one task, so that its locks and its waits count as those of one caller. */
function asTask(work) {
  if (currentTask.getStore() !== undefined) return work()
  lastTaskId += 1
  return currentTask.run(lastTaskId, work)
}

/** Links the active span to the trace that held the lock when the wait for it began. */
function link(lease) {
  const heldIn = lease.waitedFor
  if (heldIn !== null) tracing.link(heldIn)
}

function setTracing(how) {
  tracing = how
}

module.exports = { asTask, caller, link, setTracing }
