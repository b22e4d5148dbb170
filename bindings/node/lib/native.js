'use strict'

// The native module. A module built by `make node` comes first, then that of the platform's
// package. FENCELOCK_NODE_MODULE names another file for the first, such as the build of the tests.

const { existsSync } = require('node:fs')
const { createRequire } = require('node:module')
const { join } = require('node:path')
const { PLATFORMS, platform } = require('./platform.js')

function loadLocalBuild() {
  const module = `fencelock.${platform}.node`
  const file = join(__dirname, '..', process.env.FENCELOCK_NODE_MODULE || module)
  // Webpack warns about a plain `require` if it can't read the argument.
  return existsSync(file) ? createRequire(__filename)(file) : undefined
}

function loadPlatformPackage() {
  // Bundlers resolve each of these names. They accept a missing package only inside a `try`.
  try {
    switch (platform) {
      case 'linux-x64-gnu':
        return require('fencelock-linux-x64-gnu')
      case 'linux-arm64-gnu':
        return require('fencelock-linux-arm64-gnu')
      case 'linux-x64-musl':
        return require('fencelock-linux-x64-musl')
      case 'linux-arm64-musl':
        return require('fencelock-linux-arm64-musl')
      case 'win32-x64':
        return require('fencelock-win32-x64')
      case 'darwin-x64':
        return require('fencelock-darwin-x64')
      case 'darwin-arm64':
        return require('fencelock-darwin-arm64')
    }
  } catch (cause) {
    throw new Error(
      `the native module of fencelock for ${platform} cannot be loaded: install the optional dependency fencelock-${platform} too, or run \`make node\` in a clone`,
      { cause },
    )
  }
  throw new Error(
    `fencelock has no binary for ${platform}, only for ${PLATFORMS.join(', ')}; the package fencelock-wasm runs anywhere`,
  )
}

const native = loadLocalBuild() ?? loadPlatformPackage()
const { version } = require('../package.json')
if (native.version() !== version) {
  throw new Error(
    `fencelock ${version} found the native module of ${native.version()}: reinstall it`,
  )
}
native.start()

module.exports = native
