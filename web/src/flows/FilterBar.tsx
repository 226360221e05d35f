import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { go, useKey } from "../address.ts";
import { Icon } from "../shell/parts.tsx";

const VERDICT = /(?<!--not\s+)--verdict[ =](\S+)/;
const CHOICES = { "": "All", forwarded: "Forwarded", dropped: "Dropped" };
const EXAMPLES = {
  "--namespace shop": "source or destination is in this namespace",
  "--from-workload shop/web": "most options have --from- and --to- variants",
  "--to-pod shop/db-0": "pods whose name has this prefix",
  "--label app=web": "source or destination has this label",
  "--ip 10.0.0.0/8": "an address or a network",
  "--to-fqdn *.example.com": "external servers with such a DNS name",
  "--protocol dns": "DNS queries and answers",
  "--to-port 53 --protocol udp": "all options must match",
  "--to-cluster paris": "pods in this cluster of the mesh",
  "--identity world": "or host, remote-node, or a numeric identity",
  "--type trace": "packets of established connections, hidden by default",
  "--not --node node1": "excludes flows that match the next option",
};

/** Filters in the grammar of `cilia observe`; the service reads them with the command's parser. */
export function FilterBar({ filter }: { filter: string }) {
  const input = useRef<HTMLInputElement>(null);
  const [text, setText] = useState(filter);
  const verdict = filter.match(VERDICT)?.[1]?.toLowerCase() ?? "";
  useLayoutEffect(() => setText(filter), [filter]);
  useKey("/", () => input.current!.select());

  function submit(event: Event) {
    event.preventDefault();
    go({ filter: text.trim() });
  }

  function choose(wanted: string) {
    go({ filter: `${text.replace(VERDICT, "").trim()} ${wanted && `--verdict ${wanted}`}`.trim() });
  }

  return (
    <form class="filters line" role="search" onSubmit={submit}>
      <div class="field">
        <Icon name="filter" />
        <input
          ref={input}
          aria-label="Filter"
          aria-keyshortcuts="/"
          placeholder="Filter: --namespace shop --to-port 80"
          autocapitalize="off"
          spellcheck={false}
          value={text}
          onInput={(event) => setText(event.currentTarget.value)}
        />
      </div>
      <div class="choices" role="group" aria-label="Verdict">
        {Object.entries(CHOICES).map(([key, title]) => (
          <button type="button" aria-pressed={key === verdict} onClick={() => choose(key)}>
            {title}
          </button>
        ))}
      </div>
      <button type="button" popovertarget="help">
        Help
      </button>
      <div id="help" popover="auto">
        <div class="card">
          <h2>Filters (same as cilia observe)</h2>
          <dl>
            {Object.entries(EXAMPLES).map(([example, meaning]) => (
              <>
                <dt>
                  <code>{example}</code>
                </dt>
                <dd>{meaning}</dd>
              </>
            ))}
          </dl>
          <h2>Keys</h2>
          <p>
            <kbd>/</kbd> filter, <kbd>f</kbd> find a workload, <kbd>t</kbd> table, <kbd>Esc</kbd> close; arrows pan the
            map and move through the table.
          </p>
        </div>
      </div>
    </form>
  );
}
