// Prints, for test_public_names.py, the exports of each entry point with all their members.
import { createRequire } from 'node:module'
import { fileURLToPath } from 'node:url'

const lib = new URL('../../../bindings/node/lib/', import.meta.url)
const ts = createRequire(lib)('typescript')
// fencelock-wasm packs the same index.d.ts.
const entries = { 'index.d.ts': '', 'opentelemetry.d.ts': 'opentelemetry.' }
const file = (name) => fileURLToPath(new URL(name, lib))
const program = ts.createProgram(Object.keys(entries).map(file), {
  lib: ['lib.esnext.d.ts'],
  types: [],
})
const checker = program.getTypeChecker()

function isPublic(declaration) {
  const hidden =
    ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.NonPublicAccessibilityModifier
  return !hidden && !declaration.getSourceFile().fileName.includes('/node_modules/')
}

for (const [entry, prefix] of Object.entries(entries)) {
  const module = checker.getSymbolAtLocation(program.getSourceFile(file(entry)))
  for (const exported of checker.getExportsOfModule(module)) {
    const symbol =
      exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported
    const name = prefix + exported.name
    const type = checker.getDeclaredTypeOfSymbol(symbol)
    console.log(name)
    for (const member of [
      ...type.getProperties(),
      ...checker.getTypeOfSymbol(symbol).getProperties(),
    ]) {
      if (member.declarations?.some(isPublic))
        console.log(`${name}.${checker.symbolToString(member)}`)
    }
    for (const choice of type.types ?? []) {
      if (choice.isStringLiteral()) console.log(`${name}.${choice.value}`)
    }
  }
}
