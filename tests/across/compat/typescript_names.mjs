// Prints the public names of a TypeScript SDK's sources as JSON pairs of owner and member, in the notation of introspect.py.
// Arguments: the folder of the SDK that has a compiler installed, and the folder of the SDK to read.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";

const [compilerFolder, folder] = process.argv.slice(2);
const ts = createRequire(join(compilerFolder, "package.json"))("typescript");
const { exports: entryPoints } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
const sourceOf = (entry) => join(folder, entry.default.replace("dist/", "src/").replace(/\.js$/, ".ts"));
const options = { module: ts.ModuleKind.NodeNext, target: ts.ScriptTarget.ESNext, types: [] };
const program = ts.createProgram(Object.values(entryPoints).map(sourceOf), options);
const checker = program.getTypeChecker();
const names = [];

/** Inherited members of Error or Map are not ours, and the OpenAPI document covers the generated types. */
function isPublic(member) {
  const declaration = member.declarations?.[0];
  const file = declaration?.getSourceFile().fileName ?? "";
  if (!file.startsWith(join(folder, "src")) || file.includes("/generated/") || /^(#|__)/.test(member.name)) return false;
  return !(ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.NonPublicAccessibilityModifier);
}

/** Callers pass arguments by position, so their names may change. */
function addParameters(owner, declaration) {
  declaration?.parameters?.forEach((parameter, position) => {
    names.push([`${owner}()`, `@${position}`]);
    const isOptional = parameter.questionToken || parameter.initializer || parameter.dotDotDotToken;
    if (!isOptional) names.push([`${owner}()`, `@${position}!`]);
  });
}

for (const [path, entry] of Object.entries(entryPoints)) {
  const module = `typescript ${join("pilotfish-sdk", path)}`;
  for (const exported of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(sourceOf(entry))))) {
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    const owner = `${module}.${exported.name}`;
    names.push([module, exported.name]);
    addParameters(owner, symbol.members?.get("__constructor")?.declarations[0] ?? symbol.valueDeclaration);
    const members = checker.getDeclaredTypeOfSymbol(symbol).getProperties();
    for (const member of [...members, ...(symbol.exports?.values() ?? [])].filter(isPublic)) {
      names.push([owner, member.name]);
      if (member.flags & ts.SymbolFlags.Method) addParameters(`${owner}.${member.name}`, member.valueDeclaration);
    }
  }
}
console.log(JSON.stringify(names));
