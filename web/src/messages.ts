/** Messages of services/hubble/web/messages.py, which explains them; a test compares the two. */

export type Verdict = "forwarded" | "dropped" | "audit";

export interface Question {
  source: string;
  destination: string;
  port: string;
  names: string;
  query: string;
  method: string;
  path: string;
  host: string;
  server_name: string;
}

export interface Link {
  source: string;
  destination: string;
  port: string;
  verdict: Verdict;
  cause: string;
  flows: number;
  drops: number;
  active_ms: number;
  source_kind: string;
  destination_kind: string;
  question: Question | null;
}

export interface Volume {
  source: string;
  destination: string;
  bytes_per_second: number;
}

export interface Request {
  protocol: "http" | "dns";
  method: string;
  target: string;
  result: "ok" | "client-error" | "server-error" | "denied" | "unanswered";
  status: string;
  latency_us: number;
  host: string;
  answers: string[];
  gateway: string;
  route: string;
}

export interface ErrorRate {
  source: string;
  destination: string;
  requests: number;
  client_errors: number;
  server_errors: number;
  denied: number;
}

export interface Party {
  name: string;
  workload: string;
  kind: string;
  ip: string;
  port: number;
  identity: number;
  labels: string[];
}

export interface Decision {
  side: string;
  node: string;
  verdict: Verdict;
  cause: string;
}

export interface Row {
  number: number;
  time_ms: number;
  node: string;
  source: Party;
  destination: Party;
  port: string;
  packet: string;
  verdict: Verdict;
  side: string;
  cause: string;
  service: string;
  frontend: string;
  decisions: Decision[];
  is_reply: boolean;
  drops: number;
  is_partial: boolean;
  request: Request | null;
  policies: string[];
  backend_of: string[];
  question: Question | null;
}

export interface Update {
  links: Link[];
  rows: Row[];
  volumes: Volume[] | null;
  notices: string[];
  error_rates: ErrorRate[] | null;
  withdrawn?: number[];
  now_ms: number;
}

export interface Citation {
  policy: string;
  rule: string;
  differences: string[];
}

export interface Ruling {
  direction: string;
  subject: string;
  verdict: Verdict;
  reason: string;
  deciding: Citation[];
  nearest: Citation[];
  suggestion: string;
  notes: string[];
}

export interface Explanation {
  allowed: boolean;
  sides: Ruling[];
  documents: Record<string, string>;
}

export interface Change {
  time_ms: number;
  summary: string;
}

export interface Timeline {
  oldest_ms: number;
  now_ms: number;
  changes: Change[];
}

export interface NodeRow {
  name: string;
  state: string;
  address: string;
  endpoints: number;
  endpoints_ready: number;
  rss_bytes: number;
  uptime_seconds: number;
}

export interface Path {
  source: string;
  destination: string;
  is_well: boolean;
  milliseconds: number | null;
  detail: string;
}

export interface Check {
  part: string;
  level: "ok" | "warning" | "error";
  detail: string;
}

export interface NodeRealised {
  node: string;
  endpoints: number;
  milliseconds: number;
}

export interface Realised {
  revision: number;
  complete: boolean;
  nodes: NodeRealised[];
  stragglers: string[];
}

export interface Overview {
  verdict: string;
  summary: string;
  checks: Check[];
  node_count: number;
  nodes: NodeRow[];
  paths: Path[];
  propagation: Realised | null;
}

export interface RulePath {
  policy: string;
  rule: string;
}

export interface FlowChange {
  source: string;
  destination: string;
  protocol: string;
  port: number;
  rules: RulePath[];
  isolated_by: string[];
  destination_names: string[];
  query: string;
  request: string;
  uncertainty: string;
  reset_reason: string;
  count: number;
}

export interface Tally {
  flows: number;
}

export interface PolicyDiff {
  newly_denied: FlowChange[];
  newly_allowed: FlowChange[];
  newly_audited?: FlowChange[];
  uncertain: FlowChange[];
  reset: FlowChange[];
  still_allowed: Tally;
  still_denied: Tally;
}

export interface Trial {
  diff: PolicyDiff;
  notes: string[];
}
