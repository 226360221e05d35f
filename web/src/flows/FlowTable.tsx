import "./table.css";
import { useMemo, useRef, useState } from "preact/hooks";
import { useKey } from "../address.ts";
import type { Row } from "../messages.ts";
import { Badge, Name, Table } from "../shell/parts.tsx";
import { clock } from "../words.ts";

const COLUMNS = ["Time", "Source", "Destination", "Port", "Verdict", "Why", "Side", "Packet", "Node"];

function walk(event: KeyboardEvent) {
  const row = (event.target as Element).closest("tr");
  const next = { ArrowDown: row?.nextElementSibling, ArrowUp: row?.previousElementSibling }[event.key];
  if (!next) return;
  event.preventDefault();
  next.querySelector("button")!.focus();
}

/** The latest flows. They hold still under pointer and keyboard, or nobody could choose one. */
export function FlowTable(props: { rows: Row[]; chosen?: Row; onChoose: (row: Row) => void; ifEmpty: string }) {
  const section = useRef<HTMLElement>(null);
  const shown = useRef(props.rows);
  const [isPointed, setPointed] = useState(false);
  const [hasKeyboard, setKeyboard] = useState(false);
  const isHeld = shown.current.length > 0 && (isPointed || hasKeyboard || !!props.chosen);
  if (!isHeld) shown.current = props.rows;
  useKey("t", () => section.current!.querySelector("button")?.focus());
  return (
    <section
      ref={section}
      class="latest"
      aria-label="Latest flows"
      onPointerEnter={() => setPointed(true)}
      onPointerLeave={() => setPointed(false)}
      onFocusIn={(event) => setKeyboard((event.target as Element).matches(":focus-visible"))}
      onFocusOut={() => setKeyboard(false)}
      onKeyDown={walk}
    >
      <Table label="Flows" columns={COLUMNS}>
        {shown.current.map((row, index) => (
          <Line key={row.number} row={row} isFirst={!index} isChosen={row === props.chosen} onChoose={props.onChoose} />
        ))}
      </Table>
      {!shown.current.length && <p class="empty">{props.ifEmpty}</p>}
      {isHeld && <span class="held badge">updates paused</span>}
    </section>
  );
}

function Line({
  row,
  isFirst,
  isChosen,
  onChoose,
}: {
  row: Row;
  isFirst: boolean;
  isChosen: boolean;
  onChoose: (row: Row) => void;
}) {
  return useMemo(
    () => (
      <tr aria-current={isChosen} onClick={() => onChoose(row)}>
        <td class="muted">
          <time>
            {clock(row.time_ms)}.{String(row.time_ms % 1000).padStart(3, "0")}
          </time>
        </td>
        <td>
          <Name name={row.source.name} />
        </td>
        <td>
          <Name name={row.destination.name} />
        </td>
        <td>{row.port}</td>
        <td>
          <button
            tabindex={isFirst ? 0 : -1}
            aria-label={`${row.verdict}: ${row.source.name} to ${row.destination.name}, details`}
          >
            <Badge state={row.verdict} />
          </button>
        </td>
        <td title={row.cause}>{row.cause}</td>
        <td class="muted">{row.side}</td>
        <td class="muted">{row.packet}</td>
        <td class="muted">{row.node}</td>
      </tr>
    ),
    [row, isFirst, isChosen],
  );
}
