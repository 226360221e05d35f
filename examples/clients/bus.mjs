// Connects with the variables that `cilia credentials` prints. Needs: npm install nats@2
import { X509Certificate, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { connect } from "nats";

const { CILIA_NATS_URLS: urls, CILIA_TLS: keys, CILIA_CLUSTER: cluster } = process.env;
if (!urls || !keys || !cluster) throw new Error('first run: eval "$(cilia credentials)"');
const user = new X509Certificate(readFileSync(`${keys}/tls.crt`)).subject.match(/^CN=(.*)$/m)[1];

export const author = user.split(".")[1]; // "ann" of "admin.ann"
export const root = `cilia.v1.${cluster}`;
export const nats = await connect({
  servers: urls.split(","),
  tls: { handshakeFirst: true, caFile: `${keys}/ca.crt`, certFile: `${keys}/tls.crt`, keyFile: `${keys}/tls.key` },
  inboxPrefix: `_INBOX.${user}`,
  maxReconnectAttempts: -1,
  pingInterval: 5000,
});

export async function call(subject, request, timeout = 10_000) {
  const [kind, node] = subject.split("."); // an agent may reply only to a subject with its node's name
  const inbox = kind === "node" ? { noMux: true, reply: `_INBOX.${user}.${node}.${randomUUID()}` } : {};
  const reply = (await nats.request(`${root}.${subject}`, JSON.stringify(request), { timeout, ...inbox })).json();
  if (reply.ignored) console.error(`${subject} ignored ${reply.ignored}`);
  if (reply.problem) throw Object.assign(new Error(), reply.problem);
  return reply.ok;
}
