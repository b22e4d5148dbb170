'use strict'

// The caller of a lock: a task and its trace.

const { threadId } = require('node:worker_threads')
const { AsyncContext } = require('./context.js')

/**
 * The id of the task that an asynchronous context belongs to. Each worker has its own ids.
 */
const currentTask = new AsyncContext()
let lastTaskId = threadId * 2 ** 32

/** Access to traces. opentelemetry.js replaces this. */
let tracing = { active: () => undefined, link: () => {} }

/**
 * Returns the task id and the trace of a call. A blocking call outside a task belongs to the
 * thread, which has the id 0.
 */
function caller(blocks) {
  return [currentTask.get() ?? (blocks ? 0 : undefined), tracing.active()]
}

/** Runs `work` as one task, so that its locks and its waits count as those of one caller. */
function asTask(work) {
  return currentTask.run(currentTask.get() ?? ++lastTaskId, work)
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
