import type { Path } from "../messages.ts";
import { Table } from "../shell/parts.tsx";

const MAX_FAILURES = 8;

/** The results of the probes from each row's node to each column's node. */
export function Matrix({ nodes, paths }: { nodes: string[]; paths: Path[] }) {
  const found = new Map(paths.map((path) => [`${path.source} ${path.destination}`, path]));
  return (
    <section class="card matrix">
      <div>
        <h2>Health matrix</h2>
        <p class="muted">
          Round-trip times of data plane probes, from the node in each row to the node in each column.
        </p>
      </div>
      <Table label="Health matrix" columns={["From", ...nodes]}>
        {nodes.map((source) => (
          <tr key={source}>
            <th scope="row">{source}</th>
            {nodes.map((target) => (source === target ? <td /> : <Cell path={found.get(`${source} ${target}`)} />))}
          </tr>
        ))}
      </Table>
      {paths
        .filter((path) => !path.is_well)
        .slice(0, MAX_FAILURES)
        .map((path) => (
          <p class="muted">
            {path.source} to {path.destination}: {path.detail}
          </p>
        ))}
    </section>
  );
}

function Cell({ path }: { path?: Path }) {
  if (!path) return <td class="muted">unknown</td>;
  if (path.milliseconds === null) return <td class="close">unreachable</td>;
  return (
    <td class={path.is_well ? "check" : "warning"} title={path.detail}>
      {path.is_well ? `${path.milliseconds.toFixed(2)} ms` : "impaired"}
    </td>
  );
}
