'use strict'

const { version } = require('../package.json')
const { outsideTransaction } = require('./block.js')
const { Client, connect, connectSync } = require('./client.js')
const { byCode, fromNative, ...errors } = require('./errors.js')
const { Lease } = require('./lease.js')
const { Lock } = require('./lock.js')

module.exports = {
  version,
  connect,
  connectSync,
  outsideTransaction,
  Client,
  Lock,
  Lease,
  ...errors,
}
