// The recipe for NestJS compiles, and sells under the lock.

import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { connect } from '../index.mjs'
import { directory, SLOW, serverUrl, test, uniqueName } from './support.mjs'

const require = createRequire(import.meta.url)
const ROOT = fileURLToPath(new URL('..', import.meta.url))

test('g1 the recipe for NestJS sells under the lock', { skip: SLOW }, async (t) => {
  const page = readFileSync(new URL('../../../core/docs/frameworks.md', import.meta.url), 'utf8')
  const name = uniqueName()
  const recipe = /^```ts\n(.*?)^```$/ms
    .exec(page)[1]
    .replace('redis://127.0.0.1/', serverUrl('redis'))
    .replace('product/$', `${name}/$`)
  const around =
    "import type { Lease } from 'fencelock'\ndeclare function takeOneUnit(lease: Lease): Promise<void>\n"

  // The compiler checks the types of the page, too.
  const ts = require('typescript')
  const file = join(directory(t), 'sales.ts')
  writeFileSync(file, around + recipe)
  const options = {
    strict: true,
    experimentalDecorators: true,
    emitDecoratorMetadata: true,
    module: ts.ModuleKind.CommonJS,
    moduleResolution: ts.ModuleResolutionKind.Node10,
    target: ts.ScriptTarget.ES2022,
    lib: ['lib.es2022.d.ts', 'lib.esnext.disposable.d.ts'],
    typeRoots: [join(ROOT, 'node_modules/@types')],
    baseUrl: join(ROOT, 'node_modules'),
    paths: { fencelock: [join(ROOT, 'lib/index.d.ts')] },
    skipLibCheck: true,
  }
  const program = ts.createProgram([file], options)
  const problems = ts.getPreEmitDiagnostics(program)
  assert.equal(ts.formatDiagnostics(problems, ts.createCompilerHost(options)), '')
  program.emit()

  require('reflect-metadata')
  const compiled = readFileSync(file.replace('.ts', '.js'), 'utf8')
  const exports = {}
  const load = (module) => require(module === 'fencelock' ? '../lib/index.js' : module)
  const sold = []
  new Function('require', 'exports', 'takeOneUnit', compiled)(load, exports, async (lease) =>
    sold.push(lease.held),
  )

  const { NestFactory } = require('@nestjs/core')
  const app = await NestFactory.createApplicationContext(exports.SalesModule, { logger: false })
  await app.get(exports.Sales).sell(123)
  assert.deepEqual(sold, [true])
  await app.close()
  const client = await connect(serverUrl('redis'))
  assert.equal((await client.inspect(`${name}/123`)).state, 'free')
  await client.close()
})
