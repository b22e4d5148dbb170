// Tests of the package itself: its versions, its types, `require` and `import`.

import assert from 'node:assert/strict'
import { execFileSync, spawnSync } from 'node:child_process'
import { cpSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, join, resolve } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import * as fencelock from '../index.mjs'
import { directory, onEach, SHARED, SLOW, TSC, test, waitUntil } from './support.mjs'

const HERE = fileURLToPath(new URL('..', import.meta.url))
const require = createRequire(import.meta.url)

const isNative = (file) => file.endsWith('.node')
const description = (folder) => JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8'))

// Two packages that depend on different versions load two copies of the library into one process.
onEach(
  SHARED,
  'g1 two copies of the package exclude each other',
  { skip: SLOW },
  async (t, url, name) => {
    const copy = directory(t)
    const files = ['lib', 'index.mjs', 'package.json', ...readdirSync(HERE).filter(isNative)]
    for (const file of files) cpSync(join(HERE, file), join(copy, file), { recursive: true })
    const other = await import(pathToFileURL(join(copy, 'index.mjs')))
    assert.notEqual(other.Client, fencelock.Client)
    const [one, two] = [await fencelock.connect(url), await other.connect(url)]
    const lease = await one.lock(name).acquire()
    assert.equal(await two.lock(name).tryAcquire(), null)
    const next = two.lock(name).acquire()
    await waitUntil(async () => (await one.inspect(name)).queue.length === 1)
    await lease.release()
    assert.ok((await next).token > lease.token)
    assert.equal(await one.lock(name).tryAcquire(), null)
    await Promise.all([one.close(), two.close()])
  },
)

test('all packages have the version of the library', () => {
  const { version } = description(HERE)
  const manifest = readFileSync(join(HERE, '../../Cargo.toml'), 'utf8')
  assert.equal(manifest.match(/\[workspace\.package\]\nversion = "([^"]+)"/)[1], version)
  assert.equal(require('../lib/native.js').version(), version)
  assert.equal(description(join(HERE, '../wasm')).version, version)
})

/** Loads the package in a process that claims to run on another platform. */
function loadOn(platform, arch) {
  const claimed = JSON.stringify({ platform: { value: platform }, arch: { value: arch } })
  const code = `Object.defineProperties(process, ${claimed}); require('./lib/index.js')`
  execFileSync(process.execPath, ['-e', code], { cwd: HERE, stdio: 'pipe' })
}

test('an unsupported platform gets an error that lists the supported ones', () => {
  assert.throws(
    () => loadOn('linux', 's390x'),
    /no binary for linux-s390x-gnu, only for darwin-arm64, .*linux-x64-musl, win32-x64/,
  )
})

test("a platform that wasn't built gets an error with the cure", () => {
  assert.throws(() => loadOn('win32', 'x64'), /binary for win32-x64-msvc.* run `npm run build`/)
})

test('a bundle without the binary gets an error that names bundling', (t) => {
  const outfile = join(directory(t), 'dist/bundle.cjs')
  const entryPoints = [join(HERE, 'lib/index.js')]
  const options = { entryPoints, outfile, bundle: true, platform: 'node' }
  require('esbuild').buildSync({ ...options, loader: { '.node': 'copy' } })
  for (const file of readdirSync(dirname(outfile)).filter(isNative)) {
    rmSync(join(dirname(outfile), file))
  }
  assert.throws(() => require(outfile), /If you bundle your service/)
})

const NO_PERMISSIONS = process.platform !== 'linux' && 'needs Linux'

test('the package loads under the permission model', { skip: NO_PERMISSIONS }, () => {
  const cwd = resolve(HERE)
  const code = `require('./lib/index.js').connect('memory:')
    .then((client) => client.lock('a').using((lease) => console.log(lease.name)))`
  const run = (...flags) =>
    spawnSync(process.execPath, ['--permission', ...flags, '-e', code], { cwd, encoding: 'utf8' })

  const allowed = run(`--allow-fs-read=${cwd}/*`, '--allow-addons')
  assert.equal(allowed.stdout, 'a\n', allowed.stderr)
  assert.match(run('--allow-fs-read=*').stderr, /^Error: .* run node with --allow-addons/m)
})

test('import and require export the same objects', () => {
  const required = require('../lib/index.js')
  assert.equal(fencelock.default, required)
  const { default: _, ...imported } = fencelock
  assert.deepEqual({ ...imported }, required)
})

test('the lock files name no addresses', () => {
  for (const folder of ['.', 'tests/orms']) {
    const lock = readFileSync(join(HERE, folder, 'package-lock.json'), 'utf8')
    assert.ok(!lock.includes('"resolved"'), folder)
  }
})

test('the types are those of the code', { skip: SLOW, timeout: 300_000 }, () => {
  const types = readFileSync(join(HERE, 'lib/index.d.ts'), 'utf8')
  const declared = [...types.matchAll(/^export (?:const|class|function) (\w+)/gm)].map(([, n]) => n)
  const { default: _, ...exported } = fencelock
  assert.deepEqual(declared.sort(), Object.keys(exported).sort())
  for (const name of ['Client', 'Lock', 'Lease']) {
    const [body] = types.match(new RegExp(`^export class ${name} [^]*?^}`, 'm'))
    const members = [...body.matchAll(/^ {2}(?:readonly )?(\w+)[(:<]/gm)].map(([, n]) => n)
    const kind = Object.entries(fencelock).find(([key]) => key === name)[1]
    const found = Object.getOwnPropertyNames(kind.prototype).filter((key) => key !== 'constructor')
    assert.deepEqual([...new Set(members)].sort(), found.sort(), name)
  }
  execFileSync(process.execPath, [TSC, '-p', 'tests/types'], { cwd: HERE, stdio: 'inherit' })
})

const USE = `
import { connect } from 'fencelock'
import { instrument } from 'fencelock/opentelemetry'
import * as wasm from 'fencelock-wasm'

export async function tokens(): Promise<bigint[]> {
  await using client = await connect()
  instrument(client)
  await using lease = await (await wasm.connect()).lock('a').acquire()
  return [lease.token, await client.lock('a').using(({ token }) => token)]
}
`

test('the types resolve with each module resolution', { skip: SLOW, timeout: 300_000 }, (t) => {
  const cwd = directory(t)
  const install = (name, from, ...files) => {
    const to = join(cwd, 'node_modules', name)
    cpSync(join(HERE, 'lib'), join(to, 'lib'), { recursive: true })
    for (const file of ['package.json', ...files]) cpSync(join(HERE, from, file), join(to, file))
  }
  install('fencelock', '.', 'index.d.mts')
  install('fencelock-wasm', '../wasm', 'api.d.mts')
  symlinkSync(join(HERE, 'node_modules/@opentelemetry'), join(cwd, 'node_modules/@opentelemetry'))
  writeFileSync(join(cwd, 'use.mts'), USE)
  for (const compiler of [TSC, require.resolve('typescript/bin/tsc')]) {
    for (const [module, resolution] of [
      ['nodenext', 'nodenext'],
      ['esnext', 'bundler'],
    ]) {
      const options = `--noEmit --strict --skipDefaultLibCheck --target es2020 --module ${module} --moduleResolution ${resolution}`
      execFileSync(process.execPath, [compiler, ...options.split(' '), 'use.mts'], {
        cwd,
        stdio: 'inherit',
      })
    }
  }
})
