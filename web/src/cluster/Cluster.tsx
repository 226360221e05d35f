import "./cluster.css";
import { useAnswer } from "../api.ts";
import type { NodeRow, Overview, Realised } from "../messages.ts";
import { Badge, Problem, Table } from "../shell/parts.tsx";
import { age, bytes, count } from "../words.ts";
import { Matrix } from "./Matrix.tsx";

const REFRESH_MS = 2000;
const MAX_BARS = 12;

/** The health of the cluster, with the same checks as `cilia status`. */
export function Cluster() {
  const { value, error } = useAnswer<Overview>("cluster", REFRESH_MS);
  return (
    <main class="sheet stack">
      <Problem text={error} />
      {!value && !error && <p class="empty">Loading cluster status…</p>}
      {value && (
        <>
          <h2 class="line verdict" aria-live="polite">
            <Badge state={value.verdict} />
            {value.summary}
          </h2>
          <div class="columns">
            <Nodes nodes={value.nodes} total={value.node_count} />
            <Propagation realised={value.propagation} />
            <Matrix nodes={value.nodes.map((node) => node.name)} paths={value.paths} />
            <section class="card">
              <h2>Checks</h2>
              <ul class="checks">
                {value.checks.map((check) => (
                  <li>
                    <span class="name">{check.part}</span>
                    <span>
                      <Badge state={check.level} />
                    </span>
                    <span class="muted">{check.detail}</span>
                  </li>
                ))}
              </ul>
            </section>
          </div>
        </>
      )}
    </main>
  );
}

function Nodes({ nodes, total }: { nodes: NodeRow[]; total: number }) {
  return (
    <section class="card">
      <h2>Nodes</h2>
      <Table label="Nodes" columns={["Node", "State", "Pods ready", "Address", "Memory", "Up"]}>
        {nodes.map((node) => (
          <tr key={node.name}>
            <td class="name">{node.name}</td>
            <td>
              <Badge state={node.state} />
            </td>
            {[
              `${node.endpoints_ready} of ${node.endpoints}`,
              node.address,
              bytes(node.rss_bytes),
              age(node.uptime_seconds),
            ].map((cell) => (
              <td>{node.state === "silent" ? "–" : cell}</td>
            ))}
          </tr>
        ))}
      </Table>
      {total > nodes.length && (
        <p class="muted">
          {nodes.length} of {total} nodes, unhealthy nodes first.
        </p>
      )}
    </section>
  );
}

function Propagation({ realised }: { realised: Realised | null }) {
  const { nodes = [], stragglers = [] } = realised ?? {};
  const slowest = nodes.toSorted((a, b) => b.milliseconds - a.milliseconds).slice(0, MAX_BARS);
  const total = nodes.length + stragglers.length;
  const state = total
    ? `is enforced on ${nodes.length} of ${count(total, "affected node")}, slowest first`
    : "is not waiting for any node";
  return (
    <section class="card" aria-label="Policy propagation">
      <div>
        <h2>Policy propagation</h2>
        <p class="muted">
          {realised ? `Revision ${realised.revision} ${state}.` : "The policy component is not responding."}
        </p>
      </div>
      <ul class="bars">
        {stragglers.slice(0, MAX_BARS).map((node) => (
          <li>
            <span class="name">{node}</span>
            <span class="muted">not enforced yet</span>
            <Badge state="straggler" />
          </li>
        ))}
        {slowest.map(({ node, milliseconds }) => (
          <li>
            <span class="name">{node}</span>
            <i style={{ width: `${(100 * milliseconds) / (slowest[0]!.milliseconds || 1)}%` }} />
            <span>{milliseconds.toFixed(1)} ms</span>
          </li>
        ))}
      </ul>
    </section>
  );
}
