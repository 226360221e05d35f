import { useEffect, useState } from "preact/hooks";
import { type Answer, request } from "../api.ts";
import type { FlowChange, Trial } from "../messages.ts";
import { Name, Problem, Table } from "../shell/parts.tsx";
import { policyName } from "../words.ts";

const MAX_ROWS = 200;
const EXAMPLE = `apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: db, namespace: shop}
spec:
  endpointSelector:
    matchLabels: {app: db}
  ingress:
    - fromEndpoints:
        - matchLabels: {app: cart}`;

/** Evaluates draft policies against the recorded flows, as `cilia policy diff` does. */
export function WhatIf({ draft, onDraft }: { draft: string; onDraft: (text: string) => void }) {
  const [answer, setAnswer] = useState<Answer<Trial> & { text?: string }>({});
  const [isBusy, setBusy] = useState(false);

  async function judge() {
    if (isBusy || !draft.trim()) return;
    setBusy(true);
    try {
      setAnswer({ value: await (await request("what-if", { method: "POST", body: draft })).json(), text: draft });
    } catch (error) {
      setAnswer({ error: (error as Error).message });
    }
    setBusy(false);
  }
  useEffect(() => void judge(), []);

  return (
    <main class="sheet columns what-if">
      <section class="card">
        <div>
          <h2>What if this policy were applied?</h2>
          <p class="muted">
            All recorded flows are evaluated against this policy together with the current policies. It replaces a
            policy of the same name. Nothing in the cluster changes.
          </p>
        </div>
        <textarea
          aria-label="Policy"
          rows={30}
          spellcheck={false}
          placeholder={EXAMPLE}
          value={draft}
          onInput={(event) => onDraft(event.currentTarget.value)}
          onKeyDown={(event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && judge()}
        />
        <p class="line">
          <button class="primary" disabled={!draft.trim()} onClick={judge}>
            {isBusy ? "Evaluating…" : "Evaluate recorded flows"}
          </button>
          <span class="muted">Ctrl+Enter</span>
        </p>
      </section>
      <section class="card" aria-label="Outcome" aria-live="polite" aria-busy={isBusy}>
        <Problem text={answer.error} />
        {answer.value && answer.text !== draft && (
          <p class="notice warning">The policy has been edited since this result.</p>
        )}
        {answer.value ? (
          <Outcome {...answer.value} />
        ) : (
          !answer.error && <p class="empty">Paste a policy to see which flows it would deny or allow.</p>
        )}
      </section>
    </main>
  );
}

function Outcome({ diff, notes }: Trial) {
  return (
    <>
      <ul class="figures">
        <li class={diff.newly_denied.length ? "close" : ""}>
          <b>{diff.newly_denied.length}</b> newly denied
        </li>
        <li class={diff.newly_allowed.length ? "check" : ""}>
          <b>{diff.newly_allowed.length}</b> newly allowed
        </li>
        <li>
          <b>{diff.still_allowed.flows}</b> still allowed
        </li>
        <li>
          <b>{diff.still_denied.flows}</b> still denied
        </li>
      </ul>
      {notes.map((note) => (
        <p class="muted">{note}</p>
      ))}
      <Changes title="Flows that would be denied" changes={diff.newly_denied} />
      <Changes title="Flows whose open connections would be reset" changes={diff.reset} />
      <Changes title="Flows that only audit mode would forward" changes={diff.newly_audited ?? []} />
      <Changes title="Flows that would be allowed" changes={diff.newly_allowed} />
      <Changes title="Flows whose verdict may change" changes={diff.uncertain} />
      {![diff.newly_denied, diff.newly_allowed, diff.newly_audited, diff.uncertain].some((each) => each?.length) && (
        <p class="empty">No recorded flow changes its verdict.</p>
      )}
    </>
  );
}

function because({ rules, isolated_by }: FlowChange): string {
  if (rules.length) return rules.map(({ policy, rule }) => `${policyName(policy)} ${rule}`).join(", ");
  return isolated_by.length ? `default deny: ${isolated_by.map(policyName).join(", ")}` : "no default deny applies";
}

function Changes({ title, changes }: { title: string; changes: FlowChange[] }) {
  if (!changes.length) return null;
  return (
    <>
      <h2>{title}</h2>
      <Table label={title} columns={["Source", "Destination", "Port", "Seen", "Because of"]}>
        {changes.slice(0, MAX_ROWS).map((change) => (
          <tr>
            <td>
              <Name name={change.source} />
            </td>
            <td>
              <Name name={change.destination_names.join(", ") || change.destination} />
              {change.query && ` (query ${change.query})`}
              {change.request && ` (${change.request})`}
            </td>
            <td>
              {change.port}/{change.protocol}
            </td>
            <td>{change.count}×</td>
            <td class="because">{change.reset_reason || change.uncertainty || because(change)}</td>
          </tr>
        ))}
      </Table>
      {changes.length > MAX_ROWS && (
        <p class="muted">
          These are the {MAX_ROWS} most frequent; <code>cilia policy diff</code> lists all.
        </p>
      )}
    </>
  );
}
