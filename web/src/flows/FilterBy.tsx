/** Values that filter the page when they are clicked. */
import type { ComponentChildren } from "preact";
import { go, read } from "../address.ts";
import type { Party } from "../messages.ts";
import { format, type Side, type Term, withTerm } from "./terms.ts";

export function FilterBy({
  term,
  tabindex,
  children,
}: {
  term?: Term;
  tabindex?: number;
  children: ComponentChildren;
}) {
  if (!term) return <span>{children}</span>;

  function apply(event: MouseEvent) {
    event.stopPropagation();
    // The button disappears with the old flows, so a keyboard user continues in the filter.
    if (!event.detail) document.getElementById("filter")!.focus();
    go({ filter: withTerm(read().filter, term!, event.shiftKey), from: "", to: "" });
  }

  return (
    <button
      class="value"
      tabindex={tabindex}
      title={`Filter by ${format(term)} (Shift-click to exclude)`}
      onClick={apply}
    >
      {children}
    </button>
  );
}

export function Address({ side, party, tabindex }: { side: Side; party: Party; tabindex?: number }) {
  const { ip, port } = party;
  return (
    <span class="address">
      {ip && (
        <FilterBy term={[`${side}-ip`, ip]} tabindex={tabindex}>
          {port && ip.includes(":") ? `[${ip}]` : ip}
        </FilterBy>
      )}
      {port > 0 && (
        <FilterBy term={[`${side}-port`, String(port)]} tabindex={tabindex}>
          :{port}
        </FilterBy>
      )}
    </span>
  );
}
