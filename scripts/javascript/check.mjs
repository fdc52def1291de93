// Applies ESLint's recommended rules to all JavaScript files, and `tsc --checkJs --strict` to the source files.
// scripts/check-javascript runs this file in the root of the repository.

import { readdirSync, readFileSync } from "node:fs";

import js from "@eslint/js";
import { ESLint } from "eslint";
import globals from "globals";
import ts from "typescript";

const SOURCE_FOLDERS = ["meshpacs", "sim", "docs"]; // their files run in browsers
const TOOL_FOLDERS = ["scripts", "tests"]; // their files run in Node.js
const EXEMPT = new Set(readFileSync("scripts/javascript/exempt.txt", "utf8").split(/\r?\n/));

function filesToCheck(folder) {
  return readdirSync(folder, { withFileTypes: true }).flatMap((entry) => {
    const path = `${folder}/${entry.name}`;
    if (entry.isDirectory()) return ["node_modules", "vendor"].includes(entry.name) ? [] : filesToCheck(path);
    return /\.[cm]?js$/.test(path) && !EXEMPT.has(path) ? [path] : [];
  });
}

async function lintFindings(files, knownGlobals) {
  const eslint = new ESLint({
    overrideConfigFile: true,
    overrideConfig: [js.configs.recommended, { languageOptions: { globals: knownGlobals } }],
    passOnNoPatterns: true,
  });
  const formatter = await eslint.loadFormatter();
  return formatter.format(await eslint.lintFiles(files));
}

/** Asks the compiler about each file, because the command `tsc` would also report the exempt files that they import. */
function typeFindings(files) {
  const options = {
    allowJs: true,
    checkJs: true,
    strict: true,
    noEmit: true,
    target: ts.ScriptTarget.ES2023,
    module: ts.ModuleKind.Preserve,
    types: [],
  };
  const host = ts.createCompilerHost(options);
  const program = ts.createProgram(files, options, host);
  return ts.formatDiagnostics(files.flatMap((file) => ts.getPreEmitDiagnostics(program, program.getSourceFile(file))), host);
}

const sources = SOURCE_FOLDERS.flatMap(filesToCheck);
const tools = TOOL_FOLDERS.flatMap(filesToCheck);
const findings = [
  await lintFindings(sources, globals.browser),
  await lintFindings(tools, globals.node),
  typeFindings(sources),
].join("");
console.log(findings || `No findings in ${sources.length + tools.length} JavaScript files.`);
process.exitCode = findings ? 1 : 0;
