// Parses the AsyncAPI document on stdin, and prints its operations, errors and warnings.
import { text } from "node:stream/consumers";
import { DiagnosticSeverity, Parser } from "@asyncapi/parser";

const { document, diagnostics } = await new Parser().parse(await text(process.stdin));
const problems = diagnostics
  .filter((each) => each.severity <= DiagnosticSeverity.Warning)
  .map((each) => `${each.path.join("/")}: ${each.message}`);
const operations = Array.from(document?.operations().all() ?? [], (each) => each.id());
console.log(JSON.stringify({ operations, problems }));
