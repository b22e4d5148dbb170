#!/usr/bin/env node
// Puts the library that cargo builds where Node looks for it.
//
// usage: packages.mjs copy FOLDER   copies the library from FOLDER to the folder of package.json
//        packages.mjs pack FOLDER [NOTICES]   packs the package and that of this platform into FOLDER.
//                                    NOTICES is a file with the licences of the linked libraries.
//
// As usual with native modules, the package has no binary. It names one package for each platform,
// and npm installs the one that fits.

import { execFileSync } from 'node:child_process'
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'

const HERE = fileURLToPath(new URL('.', import.meta.url))
const LICENSE = join(HERE, '../../LICENSE')
const TARGET = `${process.platform}-${process.arch}${process.platform === 'linux' ? '-gnu' : ''}`
const MODULE = `fencelock.${TARGET}.node`
const MODULE_PATH = join(HERE, process.env.FENCELOCK_NODE_MODULE || MODULE)

function copy(folder) {
  const library = `libfencelock_node.${process.platform === 'darwin' ? 'dylib' : 'so'}`
  // The module must be a new file, because running processes have loaded the old one.
  rmSync(MODULE_PATH, { force: true })
  cpSync(join(folder, library), MODULE_PATH)
}

function pack(folder, notices) {
  mkdirSync(folder, { recursive: true })
  const scratch = mkdtempSync(join(tmpdir(), 'fencelock-pack-'))
  try {
    const description = JSON.parse(readFileSync(join(HERE, 'package.json'), 'utf8'))
    const main = join(scratch, 'main')
    for (const name of ['README.md', ...description.files]) {
      cpSync(join(HERE, name), join(main, name), { recursive: true })
    }
    const targets = readdirSync(join(HERE, 'npm')).map((target) => `fencelock-${target}`)
    const published = {
      ...description,
      optionalDependencies: Object.fromEntries(targets.map((name) => [name, description.version])),
    }
    delete published.devDependencies
    writeFileSync(join(main, 'package.json'), `${JSON.stringify(published, null, 2)}\n`)

    const platform = join(scratch, 'platform')
    cpSync(join(HERE, 'npm', TARGET), platform, { recursive: true })
    cpSync(MODULE_PATH, join(platform, MODULE))
    if (notices && existsSync(notices)) cpSync(notices, join(platform, basename(notices)))

    for (const source of [main, platform]) {
      cpSync(LICENSE, join(source, 'LICENSE'))
      const options = ['--silent', '--pack-destination', resolve(folder)]
      execFileSync('npm', ['pack', ...options], { cwd: source, stdio: 'inherit' })
    }
  } finally {
    rmSync(scratch, { recursive: true })
  }
}

const [command, folder, notices] = process.argv.slice(2)
if (command === 'copy' && folder) copy(folder)
else if (command === 'pack' && folder) pack(folder, notices)
else {
  console.error('usage: packages.mjs copy|pack FOLDER')
  process.exitCode = 2
}
