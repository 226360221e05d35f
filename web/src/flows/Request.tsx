/** Shows an HTTP request or a DNS lookup, and how it ended. */
import type { Request, Row } from "../messages.ts";
import { Badge } from "../shell/parts.tsx";
import { duration } from "../words.ts";
import { FilterBy } from "./FilterBy.tsx";
import { resultOf } from "./results.ts";

export function Result({ row }: { row: Row }) {
  const { state, text } = resultOf(row);
  return <Badge state={state} text={text} />;
}

export function RequestLine({ request }: { request: Request }) {
  return (
    <code class="request">
      <b>{request.protocol === "dns" ? `DNS ${request.method}` : request.method || "?"}</b> {request.target}
    </code>
  );
}

/** Entries for the list of facts about a connection. */
export function RequestFacts({ request }: { request: Request }) {
  const isLookup = request.protocol === "dns";
  return (
    <>
      <dt>{isLookup ? "Lookup" : "Request"}</dt>
      <dd>
        <RequestLine request={request} />
        {request.host && <p class="muted">Host: {request.host}</p>}
        {request.gateway && <p class="muted">Gateway: {request.gateway}</p>}
        {request.route && <p class="muted">Route: {request.route}</p>}
      </dd>
      {request.status && (
        <>
          <dt>Response</dt>
          <dd>
            <FilterBy term={[isLookup ? "--dns-rcode" : "--http-status", request.status]}>{request.status}</FilterBy>{" "}
            <span class="muted">after {duration(request.latency_us)}</span>
            <p>{request.answers.join(", ")}</p>
          </dd>
        </>
      )}
    </>
  );
}
