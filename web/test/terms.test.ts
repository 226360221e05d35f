import assert from "node:assert/strict";
import test from "node:test";
import { format, portTerm, sideOf, valuesOf, withTerm, workloadTerm } from "../src/flows/terms.ts";
import type { Row } from "../src/messages.ts";

test("every spelling of an option is read, but not a negated or quoted one", () => {
  const filter = `-n a -nb --drops  --namespace=c --namespace "d" --not -n e --label 'x -n f'`;
  assert.deepEqual(valuesOf(filter, "--namespace"), ["a", "b", "c", "d"]);
  assert.deepEqual(valuesOf(filter, "--verdict"), ["dropped"]);
});

test("setting an option replaces its values and keeps the other terms as typed", () => {
  const rest = "--not -n b -l 'app in (x, y)' typo";
  assert.equal(withTerm(`-n a ${rest} --not -n c`, ["--namespace", "c"]), `${rest} --namespace c`);
  assert.equal(withTerm("--drops --reply", ["--verdict", ""]), "--reply");
});

test("excluding a value removes only that value from the wanted ones", () => {
  assert.equal(withTerm("--node a --node b", ["--node", "a"], true), "--node b --not --node a");
});

test("a value with spaces, quotes or dashes stays one value", () => {
  for (const value of ["a --drops", `it's "x"`, "--not"])
    assert.deepEqual(valuesOf(format(["--node", value]), "--node"), [value]);
});

test("entities, DNS names, protocols and replies get their own options", () => {
  const options = ["shop/db", "world", "example.com", "unknown"].map((name) => workloadTerm("--to", name)?.[0]);
  assert.deepEqual(options, ["--to-workload", "--to-identity", "--to-fqdn", undefined]);
  assert.deepEqual(portTerm("--to", "ICMP"), ["--protocol", "icmp"]);
  assert.equal(sideOf({ is_reply: true } as Row, "source"), "--to");
});
