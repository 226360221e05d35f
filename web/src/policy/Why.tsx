import "./policy.css";
import { useState } from "preact/hooks";
import { path, useAnswer } from "../api.ts";
import type { Citation, Explanation, Question } from "../messages.ts";
import { Badge, Name, Problem } from "../shell/parts.tsx";
import { policyName } from "../words.ts";

const STATES = { forwarded: "allowed", dropped: "denied", audit: "audit" };

/** Explains a flow with the current policies, or with those at the slider's time. */
export function Why(props: { question: Question; at: string; onTry: (policy: string) => void }) {
  const [question] = useState(props.question); // kept, because a link's question changes with each pod
  const { value, error } = useAnswer<Explanation>(path("explain", { ...question, at: props.at }));
  if (!value) return error ? <Problem text={error} /> : <p class="muted">Evaluating policies…</p>;
  const stopping = value.sides.filter((side) => side.verdict !== "forwarded");
  const suggestion = stopping.every((side) => side.suggestion) && stopping.map((side) => side.suggestion).join("---\n");
  const nearest = stopping.flatMap((side) => side.nearest);
  const cite = (each: Citation) => <Cited citation={each} text={value.documents[each.policy]} />;
  return (
    <>
      <div class="part stack">
        <h3>
          {value.allowed ? "Allowed" : "Denied"} by the {props.at ? "policies at that time" : "current policies"}
        </h3>
        {value.sides.map((side) => (
          <div class={`ruling ${side.verdict}`}>
            <h4 class="line">
              <span class="grows">
                {side.direction === "egress" ? "Egress of" : "Ingress of"} <Name name={side.subject} />
              </span>
              <Badge state={STATES[side.verdict]} />
            </h4>
            <p class="muted">{side.reason}</p>
            {side.deciding.map(cite)}
            {side.notes.map((note) => (
              <p class="muted">{note}</p>
            ))}
          </div>
        ))}
      </div>
      {suggestion && <Suggestion text={suggestion} onTry={props.onTry} />}
      {!suggestion && !value.allowed && <p>Adding a policy cannot allow this flow.</p>}
      {nearest.length > 0 && (
        <div class="part stack">
          <h3>Closest rules</h3>
          {nearest.map(cite)}
        </div>
      )}
    </>
  );
}

function Cited({ citation, text }: { citation: Citation; text?: string }) {
  return (
    <div>
      <details>
        <summary>
          {policyName(citation.policy)} <code class="muted">{citation.rule}</code>
        </summary>
        {text ? <Yaml text={text} /> : <p class="muted">The policy text is not available.</p>}
      </details>
      {citation.differences.map((difference) => (
        <p class="muted">{difference}</p>
      ))}
    </div>
  );
}

function Suggestion({ text, onTry }: { text: string; onTry: (policy: string) => void }) {
  const [isCopied, setCopied] = useState(false);
  return (
    <div class="part stack suggestion">
      <div class="line">
        <h3 class="grows">Smallest policy that allows it</h3>
        {navigator.clipboard && (
          <button onClick={() => navigator.clipboard.writeText(text).then(() => setCopied(true))}>
            {isCopied ? "Copied" : "Copy"}
          </button>
        )}
        <button class="primary" onClick={() => onTry(text)}>
          Try it
        </button>
      </div>
      <Yaml text={text} />
    </div>
  );
}

function Yaml({ text }: { text: string }) {
  return (
    <pre>{text.split(/(^[ -]*\S+:(?=\s))/m).map((piece, index) => (index % 2 ? <span>{piece}</span> : piece))}</pre>
  );
}
