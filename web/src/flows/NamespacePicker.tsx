import { useRef, useState } from "preact/hooks";
import { useKey } from "../address.ts";
import { useAnswer } from "../api.ts";

const REFRESH_MS = 300_000;

/** Offers the namespaces that the agents report, and those of all workloads that the map has shown. */
export function NamespacePicker(props: { chosen: string[]; names: string[]; onChoose: (name: string) => void }) {
  const select = useRef<HTMLSelectElement>(null);
  const [seen] = useState(new Set<string>());
  const { value: reported = [], error } = useAnswer<string[]>("namespaces", REFRESH_MS);
  for (const name of props.names) seen.add(name.split("/").at(-2) ?? "");
  const current = props.chosen.join(", ");
  const names = [...new Set([...reported, ...seen, current])].filter(Boolean).sort();
  useKey("n", () => select.current!.focus());
  return (
    <select
      ref={select}
      aria-label="Namespace"
      aria-keyshortcuts="n"
      value={current}
      onChange={(event) => props.onChoose(event.currentTarget.value)}
    >
      <option value="">All namespaces</option>
      {names.map((name) => (
        <option key={name} value={name}>
          {name}
        </option>
      ))}
      {error && <option disabled>Failed to load all namespaces</option>}
    </select>
  );
}
